"""A tiny package with one compilable module, which loads its compiled build or its sources as `quorate` does."""

import os
import shutil
import subprocess
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

from quorate import _compiled, _platform

PRINT_BUILD_SCRIPT = (
    "from quorate import _compiled; print(_compiled.BUILD); import quorate.one; print(quorate.one.__file__)"
)
EXTENSION_FILE = f"entry_points_0{EXTENSION_SUFFIXES[0]}"
"""The name of the extension file through which a compiled build loads `quorate.one`."""


def clean_environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}


def place_build(sources: Path) -> Path:
    """Create a fake compiled build of the package in `sources`. Returns its only file, which is not a valid
    extension."""
    program = "from quorate import _compiled; print(_compiled.build_path())"
    environment = {**clean_environment(), "PYTHONPATH": str(sources)}
    folder = Path(subprocess.check_output([sys.executable, "-c", program], env=environment, text=True).strip())
    folder.mkdir(parents=True)
    (folder / EXTENSION_FILE).write_text("not an extension")
    return folder / EXTENSION_FILE


class Package:
    def __init__(self, sources: Path) -> None:
        self.path = sources / "quorate"
        for name in ("quorate/one.py", *_compiled.CONSTANTS):
            (sources / name).parent.mkdir(parents=True, exist_ok=True)
            (sources / name).write_text("")
        for module in (_compiled, _platform):
            shutil.copy(module.__file__, self.path)
        (self.path / "__init__.py").write_text('__version__ = "1.0"\n')
        (self.path / "compiled_modules.txt").write_text("quorate/one.py\n")

    def run(self, program: str, **environment: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-c", program],
            env={**clean_environment(), "PYTHONPATH": str(self.path.parent), **environment},
            capture_output=True,
            text=True,
            check=False,
        )

    def ask(self, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run a program that prints which build is in use, and from which file `quorate.one` was loaded."""
        return self.run(PRINT_BUILD_SCRIPT, **environment)

    def build(self) -> Path:
        return place_build(self.path.parent)
