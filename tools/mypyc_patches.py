"""Runs mypyc for setup.py, and patches it. Each patch stops the compilation if it no longer applies.

- `field_cache.h` makes requests faster. With that file empty, put, get, SET and HSET need 11 to 15% more instructions
  in 0.12.0 (`python -m benchmarks.request_cost.instructions --release PATH --only put,get,SET,HSET --requests 64`).
- `throw_one_argument` avoids a deprecated call.
- `preserve_asts` and the joining of C files only shorten the compilation.

A build's name depends only on the package's sources. After you change a patch, delete src/quorate/compiled.
"""

import re
from collections import defaultdict
from pathlib import Path

from setuptools import Extension

from quorate._compiled import ENTRY_POINTS, MODULES

SOURCES = Path("src")
HEADER = Path(__file__).with_name("field_cache.h")
GENERATED = "__native_"
"""How the names of mypyc's C files begin."""
GLOBAL_READ = re.compile(rb"(_globals;\n.* = CPyStatics\[.*\n.* = )CPyDict_GetItem")
"""The three lines in which mypyc looks up a global name."""
UNIT_BYTES = 2_000_000
"""How much generated C is compiled in one piece. Larger pieces need more memory, and keep fewer cores busy."""
MYPY_SETTINGS = """
[mypy]
strict = True
mypy_path = src
follow_imports = silent
# pip may build with other versions of the dependencies than the locked ones, and their annotations differ.
warn_unused_ignores = False
warn_redundant_casts = False
warn_return_any = False

[mypy-*.*]
preserve_asts = False

[mypy-{compiled}]
preserve_asts = True

[mypy-hiredis.*,rocksdict.*]
follow_untyped_imports = True

# pip builds without these (tools/build_backend.py), so compiled modules use them without their types.
[mypy-aiohttp.*,click.*,cryptography.*,lupa.*,multidict.*,prometheus_client.*,rich.*,uvloop.*]
follow_imports = skip
follow_imports_for_stubs = True
ignore_missing_imports = True
"""


def patched_extensions() -> list[Extension]:
    """Generate the C files in build/, and return the extensions that they form."""
    library, *shims = generate_c()
    library.sources = join_generated_files(library.sources)
    throw_one_argument(Path("build", "misc_ops.c"))
    return [library, *join_shims(shims)]


def check_patch(applies: bool, reason: str) -> None:
    """Stop the compilation if mypyc has changed what a patch relies on. The build could be silently slow or wrong."""
    if not applies:
        raise SystemExit(
            f"A patch of mypyc no longer applies: {reason}. "
            "Install the version of mypy that pyproject.toml names, or update the patch in tools/mypyc_patches.py."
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
    check_patch(reads_fields, f"the generated code never calls CPyObject_GetAttr, which {HEADER.name} replaces")
    check_patch(any(GLOBAL_READ.search(file.read_bytes()) for file in generated), "global names are read differently")
    header = HEADER.read_bytes()
    units: list[bytes] = []
    for file in generated:
        if not units or len(units[-1]) > UNIT_BYTES:
            units.append(header)
        units[-1] += GLOBAL_READ.sub(rb"\1READ_GLOBAL", file.read_bytes())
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

    Python deprecates that. Under `-W error`, a cancelled call of the asynchronous client would raise the warning.
    """
    deprecated = "PyObject_CallFunctionObjArgs(_m, type, value, traceback, NULL)"
    text = runtime.read_text()
    check_patch(deprecated in text, f"{runtime.name} does not call {deprecated}")
    runtime.write_text(text.replace(deprecated, "PyObject_CallOneArg(_m, value)"))
