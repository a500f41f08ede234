"""Builds quorate-client from the repository's sources: the clients, the pytest plugin, and all that they import.

The imports are followed at build time, because a list of files would go out of date.
"""

import ast
import re
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

from setuptools import Distribution, setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

HERE = Path(__file__).resolve().parent
SOURCES = (HERE if (HERE / "PKG-INFO").exists() else HERE.parents[1]) / "src"
"""An sdist, which has the file PKG-INFO, carries its own copy of the sources."""
PACKAGE = SOURCES / "quorate"


def imported_files(file: Path) -> Iterator[Path]:
    """Yield the source files that `file` may load, including its packages and the imports inside its functions."""
    names = [".".join(folder.parts) for folder in file.relative_to(SOURCES).parents[:-1]]
    for node in ast.walk(ast.parse(file.read_bytes())):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module:
            names += [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
    for name in names:
        path = SOURCES.joinpath(*name.split("."))
        # Skip the names of classes: on a file system that ignores case, `Ring` would match ring.py.
        if name.islower():
            yield from filter(Path.is_file, (path.with_suffix(".py"), path / "__init__.py"))


def client_files() -> set[Path]:
    found = {PACKAGE / "py.typed", PACKAGE / "compiled_modules.txt"}
    unvisited = [*(PACKAGE / "client").rglob("*.py"), *(SOURCES / "pytest_quorate").glob("*.py")]
    while unvisited:
        file = unvisited.pop()
        if file not in found:
            found.add(file)
            unvisited += imported_files(file)
    return found


def copy_client(folder: Path) -> None:
    for file in client_files():
        target = folder / file.relative_to(SOURCES)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(file, target)


class ClientPackage(Distribution):
    def has_pure_modules(self) -> bool:
        return True


class CopyClient(build_py):
    def run(self) -> None:
        copy_client(Path(self.build_lib))


class WithSources(sdist):
    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, files)
        copy_client(Path(base_dir, "src"))


if __name__ == "__main__":
    [version] = re.findall(r'__version__ = "(.+)"', (PACKAGE / "__init__.py").read_text(encoding="utf-8"))
    with tempfile.TemporaryDirectory() as folder:
        setup(
            version=version,
            packages=[],
            distclass=ClientPackage,
            cmdclass={"build_py": CopyClient, "sdist": WithSources},
            options={"build": {"build_base": folder}},
        )
