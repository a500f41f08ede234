"""Which modules are compiled, and when the sources run instead."""

from __future__ import annotations

import ast
import os
import shutil
import subprocess
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest

from quorate import _compiled

MODULES = _compiled.MODULES
ASK = "from quorate import _compiled; print(_compiled.BUILD); import quorate.one; print(quorate.one.__file__)"


@pytest.mark.parametrize("name", MODULES)
def test_a_compiled_module_has_no_structs(name: str) -> None:
    """mypyc drops what the class line says besides its bases: a struct would be encoded another way, silently."""
    tree = ast.parse((_compiled.PACKAGE_PATH.parent / name).read_text())
    classes = [node for node in ast.walk(tree) if isinstance(node, ast.ClassDef)]
    assert [one.name for one in classes if one.keywords or "Struct" in ast.unparse(ast.List(one.bases))] == []


def test_every_constant_that_a_compiled_module_copies_counts_as_its_source() -> None:
    """mypyc writes the value of an imported `Final` constant into the machine code. After a change of the constant
    alone, the old value would go on running."""
    source = _compiled.PACKAGE_PATH.parent
    copied = set()
    for name in MODULES:
        for node in ast.walk(ast.parse((source / name).read_text())):
            if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("quorate."):
                file = f"{str(node.module).replace('.', '/')}.py"
                if file not in MODULES and {alias.name for alias in node.names} & _constants(source / file):
                    copied.add(file)
    assert copied == set(_compiled.CONSTANTS), "correct the list CONSTANTS in quorate/_compiled.py"


def _constants(path: Path) -> set[str]:
    """Names of a module's `Final` constants; none for a package."""
    if not path.exists():
        return set()
    return {
        node.target.id
        for node in ast.parse(path.read_text()).body
        if isinstance(node, ast.AnnAssign)
        and isinstance(node.target, ast.Name)
        and "Final" in ast.dump(node.annotation)
    }


class Package:
    """A package that chooses as this one does, with one module that has an extension, or something so named."""

    def __init__(self, path: Path) -> None:
        self.path = path / "quorate"
        self.path.mkdir()
        shutil.copy(_compiled.__file__, self.path / "_compiled.py")
        for name in ("quorate/__init__.py", "quorate/one.py", *_compiled.CONSTANTS):
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            (path / name).write_text("")
        (self.path / "compiled_modules.txt").write_text("quorate/one.py\n")

    def run(self, program: str, **environment: str) -> subprocess.CompletedProcess[str]:
        clean = {name: value for name, value in os.environ.items() if name != "QUORATE_PURE"}
        return subprocess.run(
            [sys.executable, "-c", program],
            env={**clean, "PYTHONPATH": str(self.path.parent), **environment},
            capture_output=True,
            text=True,
            check=False,
        )

    def ask(self, **environment: str) -> subprocess.CompletedProcess[str]:
        return self.run(ASK, **environment)

    def build(self) -> None:
        """Put a build of the present sources into place."""
        folder = Path(self.run("from quorate import _compiled; print(_compiled.build_path())").stdout.strip())
        (folder / "quorate").mkdir(parents=True)
        (folder / f"quorate/one{EXTENSION_SUFFIXES[0]}").write_text("no extension: whoever loads it fails")


@pytest.fixture
def package(tmp_path: Path) -> Package:
    return Package(tmp_path)


def test_without_a_build_the_sources_run(package: Package) -> None:
    assert package.ask().stdout.splitlines() == ["pure Python: not compiled", str(package.path / "one.py")]


def test_a_build_of_the_sources_is_loaded(package: Package) -> None:
    package.build()
    done = package.ask()
    assert done.stdout.splitlines()[0] == "compiled"
    assert "ImportError" in done.stderr and "one" in done.stderr, "it is no extension, and was loaded as one"


def test_who_wants_the_sources_gets_them(package: Package) -> None:
    package.build()
    done = package.ask(QUORATE_PURE="1")
    assert done.stdout.splitlines() == ["pure Python: QUORATE_PURE=1", str(package.path / "one.py")]


@pytest.mark.parametrize("changed", ["quorate/one.py", "quorate/core/messages.py"])
def test_a_changed_source_runs_as_it_is_now(package: Package, changed: str) -> None:
    package.build()
    (package.path.parent / changed).write_text("# changed\n")
    done = package.ask()
    assert done.stdout.splitlines() == [
        "pure Python: changed since they were compiled",
        str(package.path / "one.py"),
    ]


def test_a_process_that_began_on_the_sources_stays_on_them(package: Package) -> None:
    """A build that appears while a node runs must not be mixed with the sources that it has loaded."""
    program = (
        "from pathlib import Path; from quorate import _compiled; build = _compiled.build_path() / 'quorate'; "
        f"build.mkdir(parents=True); (build / 'one{EXTENSION_SUFFIXES[0]}').write_text(''); "
        "import quorate.one; print(quorate.one.__file__)"
    )
    assert package.run(program).stdout.splitlines() == [str(package.path / "one.py")]
