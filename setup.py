"""What pyproject.toml cannot say: how the hot modules are compiled, and how a wheel gets them.

    python setup.py build_ext …      compiles them with mypyc; tools/compile.py calls this
    pip wheel .                      contains what was compiled; tools/build_backend.py calls this

mypyc turns the modules named in src/quorate/compiled_modules.txt into one extension, in the folder where
`quorate._compiled` looks for it. Without it the same files run as plain Python, so a C compiler is optional.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from setuptools import Distribution, Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

SOURCES = Path("src")
sys.path.insert(0, str(SOURCES))

from quorate._compiled import ENTRY_POINTS, HEADER, MODULES, PACKAGE_PATH, build_path  # noqa: E402
from quorate._platform import usable_cores  # noqa: E402

PACKED = "bdist_wheel" in sys.argv and os.environ.get("QUORATE_COMPILE") != "0" and build_path().exists()
"""Is this a wheel that contains the compiled modules?"""
C_FLAGS = ["-O1", "-g0", "-w", "-fno-plt", "-fno-semantic-interposition", "-fvisibility=hidden"]
"""For gcc and clang. The generated code mostly calls Python's C API, so -O3 compiles longer and runs no faster. The
last three flags make the calls of that API, and those between the modules, direct."""
GCC_FLAGS = [
    "-ftrack-macro-expansion=0",
    "-fno-cprop-registers",
    "-fno-dse",
    "-fno-forward-propagate",
    "-fno-if-conversion",
    "-fno-if-conversion2",
    "-fno-inline-functions-called-once",
    "-fno-ipa-modref",
    "-fno-ipa-pure-const",
    "-fno-move-loop-invariants",
    "-fno-shrink-wrap",
    "-fno-thread-jumps",
    "-fno-tree-bit-ccp",
    "-fno-tree-dominator-opts",
    "-fno-tree-dse",
    "-fno-tree-fre",
    "-fno-tree-loop-optimize",
    "-fno-tree-pta",
    "-fno-tree-sink",
]
"""For the generated code, if the compiler knows them. The passes take a quarter of gcc's time, and gain little."""
RUNTIME_FLAGS = ["-O2"]
"""For mypyc's runtime, which is small, and which all generated code calls."""
GENERATED = "__native_"
"""How the names of mypyc's C files begin."""
UNIT_BYTES = 1_000_000
"""How much generated C is compiled in one piece. Larger pieces need more memory, and keep fewer cores busy."""
JOBS = min(usable_cores(), 16)
"""C files that are compiled at a time. The bound limits the memory that the compilers use together."""
MYPY_SETTINGS = """
[mypy]
strict = True
mypy_path = src
follow_imports = silent
# pip may build with other versions of the dependencies than the locked ones, and their annotations differ.
warn_unused_ignores = False
warn_redundant_casts = False

[mypy-*.*]
preserve_asts = False

[mypy-{compiled}]
preserve_asts = True

[mypy-hiredis.*,rocksdict.*]
follow_untyped_imports = True

# Only uncompiled modules import these, and pip builds without them (tools/build_backend.py).
[mypy-aiohttp.*,click.*,cryptography.*,lupa.*,multidict.*,prometheus_client.*,rich.*,uvloop.*]
follow_imports = skip
follow_imports_for_stubs = True
"""


def extensions() -> list[Extension]:
    """The extension modules, if they are to be compiled now."""
    if "build_ext" not in sys.argv:
        return []
    library, *shims = generate_c()
    library.sources = join_generated_files(library.sources)
    throw_one_argument(Path("build", "misc_ops.c"))
    found = [library, *join_shims(shims)]
    for extension in found:
        extension.extra_compile_args = C_FLAGS
    return found


def check_patch(applies: bool, reason: str) -> None:
    """Stop the compilation if mypyc has changed what a patch relies on. The build could be silently slow or wrong."""
    if not applies:
        raise SystemExit(
            f"A patch of mypyc no longer applies: {reason}. "
            "Install the version of mypy that pyproject.toml names, or update the patch in setup.py."
        )


def generate_c() -> list[Extension]:
    """Run mypyc. Returns the library with all the code, and a shim for each module, which Python imports."""
    from mypy.options import PER_MODULE_OPTIONS, Options  # noqa: PLC0415 - only there for the compiler
    from mypyc.build import mypycify  # noqa: PLC0415

    check_patch(hasattr(Options(), "preserve_asts"), "mypy has no option preserve_asts")
    # mypyc sets this internal option for all modules, which makes mypy check the bodies of all imported functions.
    PER_MODULE_OPTIONS.add("preserve_asts")
    settings = Path("build", "mypy.ini")
    settings.parent.mkdir(exist_ok=True)
    settings.write_text(MYPY_SETTINGS.format(compiled=",".join(ENTRY_POINTS)))
    paths = [str(SOURCES / name) for name in MODULES]
    found: list[Extension] = mypycify([f"--config-file={settings}", *paths], multi_file=True, group_name="quorate")
    return found


def join_generated_files(sources: list[str]) -> list[str]:
    """Join the C files of the modules into larger units. Each file includes a megabyte of the same headers."""
    generated = [Path(source) for source in sources if Path(source).name.startswith(GENERATED)]
    reads_fields = any(b"CPyObject_GetAttr(" in file.read_bytes() for file in generated)
    check_patch(reads_fields, f"the generated code never calls CPyObject_GetAttr, which {HEADER} replaces")
    header = (SOURCES / HEADER).read_bytes()
    units: list[bytes] = []
    for file in generated:
        if not units or len(units[-1]) > UNIT_BYTES:
            units.append(header)
        units[-1] += file.read_bytes()
    joined = [Path("build", f"{GENERATED}unit_{number}.c") for number in range(len(units))]
    for file, unit in zip(joined, units, strict=True):
        file.write_bytes(unit)
    return [*map(str, joined), *(source for source in sources if Path(source) not in generated)]


def join_shims(shims: list[Extension]) -> list[Extension]:
    """Replace the shims by the few extensions that `ENTRY_POINTS` names. Each would cost a compilation and a link."""
    texts: defaultdict[str, str] = defaultdict(str)
    for shim in shims:
        # Each shim ends with the same function, which only Windows needs.
        lines = Path(shim.sources[0]).read_text().splitlines(keepends=True)
        kept = [line for line in lines if "PyInit___init__" not in line]
        check_patch(kept != lines, f"the shim of {shim.name} does not define PyInit___init__")
        texts[ENTRY_POINTS[shim.name]] += "".join(kept)
    for name, text in texts.items():
        Path("build", f"{name}.c").write_text(text)
    return [Extension(name, [f"build/{name}.c"]) for name in texts]


def throw_one_argument(runtime: Path) -> None:
    """Correct this build's copy of mypyc's runtime, which passes an exception to a coroutine as three arguments.

    Python 3.12 deprecates that. Under `-W error`, a cancelled call of the asynchronous client would raise the warning.
    """
    deprecated = "PyObject_CallFunctionObjArgs(_m, type, value, traceback, NULL)"
    text = runtime.read_text()
    check_patch(deprecated in text, f"{runtime.name} does not call {deprecated}")
    runtime.write_text(text.replace(deprecated, "PyObject_CallOneArg(_m, value)"))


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
