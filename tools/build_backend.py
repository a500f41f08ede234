"""The build backend for pip. It wraps setuptools, and compiles the hot modules before it builds a wheel.

A wheel contains the compiled modules if they can be compiled here, and fits one version of Python on one platform.
Otherwise it is plain Python, which runs everywhere and is slower. QUORATE_COMPILE=1 makes that an error, and
QUORATE_COMPILE=0 leaves the compiled modules out.

mypyc is a build requirement only if there is a C compiler. `tools/compile.py` does the work. A checkout that is already
compiled is packaged as it is, so the wheel has the machine code that the tests have run.

Rejected: `Extension(optional=True)`. The wheel would have the name of a platform, and contain nothing for it.
"""

# ruff: noqa: E402 - the other imports fail on an old Python
import supported_python

supported_python.check()

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import compile as compiler
import tomllib
from setuptools import build_meta
from setuptools.build_meta import (
    build_editable,
    build_sdist,
    get_requires_for_build_editable,
    get_requires_for_build_sdist,
    prepare_metadata_for_build_editable,
    prepare_metadata_for_build_wheel,
)

from quorate._compiled import build_path

__all__ = [
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_editable",
    "get_requires_for_build_sdist",
    "get_requires_for_build_wheel",
    "prepare_metadata_for_build_editable",
    "prepare_metadata_for_build_wheel",
]

CHOICE = os.environ.get("QUORATE_COMPILE", "")
TYPED_IMPORTS = ("hiredis", "msgspec", "rocksdict", "xxhash")
"""The dependencies that the hot modules import. mypyc reads their types from the installed packages."""


def get_requires_for_build_wheel(config_settings: Any = None) -> list[str]:
    requires: list[str] = build_meta.get_requires_for_build_wheel(config_settings)
    if CHOICE != "0" and not build_path().exists() and compiler.can_compile():
        project = tomllib.loads(Path("pyproject.toml").read_text())["project"]
        requires += project["optional-dependencies"]["compiler"]
        requires += [dependency for dependency in project["dependencies"] if dependency.startswith(TYPED_IMPORTS)]
    return requires


def build_wheel(wheel_directory: str, config_settings: Any = None, metadata_directory: Any = None) -> str:
    if CHOICE != "0":
        subprocess.run([sys.executable, compiler.__file__], env=_environment(), check=False)
        if CHOICE == "1" and not build_path().exists():
            raise SystemExit("QUORATE_COMPILE=1, and the hot modules could not be compiled. The reason is shown above.")
    name: str = build_meta.build_wheel(wheel_directory, config_settings, metadata_directory)
    print(f"{name}: {'plain Python' if name.endswith('-none-any.whl') else 'with compiled modules'}", flush=True)
    return name


def _environment() -> dict[str, str]:
    """Return the environment for a subprocess that must import the sources and the hot modules' dependencies."""
    return {**os.environ, "PYTHONPATH": os.pathsep.join(["src", *os.environ.get("PYTHONPATH", "").split(os.pathsep)])}
