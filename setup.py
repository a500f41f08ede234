"""What pyproject.toml cannot say: how the hot modules are compiled, and how a wheel gets them.

    python setup.py build_ext …      compiles them with mypyc; tools/compile.py calls this
    pip wheel .                      contains what was compiled; tools/build_backend.py calls this

mypyc turns the modules named in src/quorate/compiled_modules.txt into one extension, in the folder where
`quorate._compiled` looks for it. Without it the same files run as plain Python, so a C compiler is optional.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from setuptools import Distribution, Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

SOURCES = Path("src")
sys.path.insert(0, str(SOURCES))

from quorate._compiled import MODULES, PACKAGE_PATH, build_path  # noqa: E402 - from this checkout
from quorate._platform import usable_cores  # noqa: E402

PACKED = "bdist_wheel" in sys.argv and os.environ.get("QUORATE_COMPILE") != "0" and build_path().exists()
"""Is this a wheel that contains the compiled modules?"""
C_FLAGS = ["-O1", "-g0", "-w", "-fno-plt", "-fno-semantic-interposition", "-fvisibility=hidden"]
"""For gcc and clang. The generated code mostly calls Python's C API, so -O3 compiles longer and runs no faster. The
last three flags make the calls of that API, and those between the modules, direct."""
JOBS = min(usable_cores(), 16)
"""C files that are compiled at a time. The bound limits the memory that the compilers use together."""
MYPY_FLAGS = [
    "--config-file=pyproject.toml",
    "--follow-imports=silent",
    "--no-warn-unused-ignores",
    "--no-warn-redundant-casts",
]
"""pip may build with other versions of the dependencies than the locked ones, and their annotations differ."""


def extensions() -> list[Extension]:
    """The extension modules, if they are to be compiled now."""
    if "build_ext" not in sys.argv:
        return []
    from mypyc.build import mypycify  # noqa: PLC0415 - only there for the compiler

    paths = [str(SOURCES / name) for name in MODULES]
    found: list[Extension] = mypycify([*MYPY_FLAGS, *paths], multi_file=True, group_name="quorate")
    for extension in found:
        extension.extra_compile_args = C_FLAGS
    throw_one_argument(Path("build", "misc_ops.c"))
    return found


def throw_one_argument(runtime: Path) -> None:
    """Correct this build's copy of mypyc's runtime, which passes an exception to a coroutine as three arguments.

    Python 3.12 deprecates that. Under `-W error`, a cancelled call of the asynchronous client would raise the warning.
    """
    deprecated = "PyObject_CallFunctionObjArgs(_m, type, value, traceback, NULL)"
    runtime.write_text(runtime.read_text().replace(deprecated, "PyObject_CallOneArg(_m, value)"))


class Package(Distribution):
    def has_ext_modules(self) -> bool:
        """Wheels with compiled modules fit one version of Python on one platform, and get a name that says so."""
        return PACKED or bool(super().has_ext_modules())


class BuildIntoFolder(build_ext):
    """Compiles on all cores, and puts the extensions into the folder of their build, not beside the sources."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.build_lib = str(Path(self.build_lib) / build_path().relative_to(PACKAGE_PATH.parent))
        self.parallel = JOBS

    def build_extensions(self) -> None:
        # Python's own flags include -Wall, whose analyses of the generated code take minutes, even with -w.
        self.compiler.compiler_so = [flag for flag in self.compiler.compiler_so if flag != "-Wall"]
        compile_files = self.compiler.compile

        # setuptools builds extensions in parallel, but not the files of one, and one extension has nearly all the code.
        with ThreadPoolExecutor(JOBS) as pool:

            def compile_in_parallel(sources: list[str], **options: Any) -> list[str]:
                largest_first = sorted(sources, key=os.path.getsize, reverse=True)
                return list(pool.map(lambda source: compile_files([source], **options)[0], largest_first))

            self.compiler.compile = compile_in_parallel
            super().build_extensions()


class WithCompiledModules(build_py):
    """Packs the build of these sources, and no older one."""

    def run(self) -> None:
        super().run()
        if PACKED:
            shutil.copytree(build_path(), Path(self.build_lib) / build_path().relative_to(PACKAGE_PATH.parent))


with tempfile.TemporaryDirectory() as folder:
    setup(
        distclass=Package,
        ext_modules=extensions(),
        cmdclass={"build_ext": BuildIntoFolder, "build_py": WithCompiledModules},
        # Not build/, where files of older versions would stay and be packed again.
        options={"build": {"build_base": folder}},
    )
