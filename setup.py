"""What pyproject.toml cannot say: how the hot modules are compiled, and how a wheel gets them.

    python setup.py build_ext …      compiles them with mypyc; tools/compile.py calls this
    pip wheel .                      contains what was compiled; tools/build_backend.py calls this

mypyc turns the modules named in src/quorate/compiled_modules.txt into one extension, in the folder where
`quorate._compiled` looks for it. Without it the same files run as plain Python, so a C compiler is optional.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from setuptools import Distribution, Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

sys.path.insert(0, "src")
sys.path.insert(0, "tools")

from mypyc_patches import GENERATED, patched_extensions

from quorate._compiled import PACKAGE_PATH, build_path
from quorate._platform import usable_cores

PACKED = "bdist_wheel" in sys.argv and os.environ.get("QUORATE_COMPILE") != "0" and build_path().exists()
"""Is this a wheel that contains the compiled modules?"""
C_FLAGS = ["-O1", "-g0", "-w", "-fno-plt", "-fno-semantic-interposition", "-fvisibility=hidden"]
"""For gcc and clang. The generated code mostly calls Python's C API, so -O3 compiles longer and runs no faster. The
last three flags make the calls of that API, and those between the modules, direct."""
GCC_FLAGS = [
    "-ftrack-macro-expansion=0",
    "-fira-region=one",
    "-fno-cprop-registers",
    "-fno-dce",
    "-fno-dse",
    "-fno-forward-propagate",
    "-fno-if-conversion",
    "-fno-if-conversion2",
    "-fno-inline-functions-called-once",
    "-fno-ipa-modref",
    "-fno-ipa-pure-const",
    "-fno-ipa-reference",
    "-fno-move-loop-invariants",
    "-fno-shrink-wrap",
    "-fno-split-wide-types",
    "-fno-ssa-backprop",
    "-fno-ssa-phiopt",
    "-fno-thread-jumps",
    "-fno-tree-bit-ccp",
    "-fno-tree-ccp",
    "-fno-tree-ch",
    "-fno-tree-copy-prop",
    "-fno-tree-cselim",
    "-fno-tree-dominator-opts",
    "-fno-tree-dse",
    "-fno-tree-fre",
    "-fno-tree-loop-optimize",
    "-fno-tree-phiprop",
    "-fno-tree-pta",
    "-fno-tree-reassoc",
    "-fno-tree-sink",
    "-fno-tree-slsr",
    "-fno-tree-sra",
]
"""For the generated code, if the compiler knows them. The passes take a third of gcc's time, and gain little."""
RUNTIME_FLAGS = ["-O2"]
"""For mypyc's runtime, which is small, and which all generated code calls."""
JOBS = min(usable_cores(), 16)
"""C files that are compiled at a time. The bound limits the memory that the compilers use together."""


def extensions() -> list[Extension]:
    """The extension modules, if they are to be compiled now."""
    if "build_ext" not in sys.argv:
        return []
    found = patched_extensions()
    for extension in found:
        extension.extra_compile_args = C_FLAGS
    return found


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
        generated_flags = GCC_FLAGS if self.accepts(GCC_FLAGS) else []

        def compile_one(source: str, extra_postargs: list[str], **options: Any) -> str:
            flags = generated_flags if Path(source).name.startswith(GENERATED) else RUNTIME_FLAGS
            return compile_files([source], extra_postargs=[*extra_postargs, *flags], **options)[0]

        # setuptools builds extensions in parallel, but not the files of one, and one extension has nearly all the code.
        with ThreadPoolExecutor(JOBS) as pool:

            def compile_in_parallel(sources: list[str], **options: Any) -> list[str]:
                largest_first = sorted(sources, key=os.path.getsize, reverse=True)
                return list(pool.map(lambda source: compile_one(source, **options), largest_first))

            self.compiler.compile = compile_in_parallel
            super().build_extensions()

    def accepts(self, flags: list[str]) -> bool:
        command = [*self.compiler.compiler_so, *flags, "-fsyntax-only", "-x", "c", os.devnull]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0


class WithCompiledModules(build_py):
    """Packs the build of these sources, and no older one."""

    def run(self) -> None:
        super().run()
        if PACKED:
            shutil.copytree(build_path(), Path(self.build_lib) / build_path().relative_to(PACKAGE_PATH.parent))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        setup(
            distclass=Package,
            ext_modules=extensions(),
            cmdclass={"build_ext": BuildIntoFolder, "build_py": WithCompiledModules},
            # Not build/, where files of older versions would stay and be packed again.
            options={"build": {"build_base": folder}},
        )
