"""Compiles the hot modules of this checkout: `make compile`. `make run` does it in the background (`run.py`).

It works on a copy of the sources in a folder of its own under build/, and moves the result into place in one step
(`quorate._compiled`). So it can be stopped at any time, sources may change while it runs, and nodes can start.
A lock lets one run at a time.

mypyc restricts the modules in src/quorate/compiled_modules.txt:

- Do not define a `msgspec.Struct`. mypyc drops its class options, which silently changes its encoding.
- Do not inherit from an uncompiled class, or the other way round. A subclass cannot narrow an attribute's type.
- Declare constants `Final`, or each use costs a dictionary look-up. mypyc copies such constants, so list each
  uncompiled module that supplies one in `CONSTANTS` in src/quorate/_compiled.py.
- Annotate unchecked arguments from users as `object`. Otherwise the compiled code raises its own `TypeError` first.
- Do not write an endless generator expression, which mypyc turns into a list, or a `NamedTuple` with a field of type
  `object`, which fails on import.
- Give a `sum` of floats the start `0.0`, or mypyc may take the result for an `int`.
- Do not wait inside an `except` block. If the coroutine is closed there, the thread's exception state is corrupted.
- Do not rely on `RecursionError`: compiled calls do not count towards the limit.
- Leave out modules that are mostly coroutines, unless they are very hot. Each `await` becomes pages of C.
- Prefer plain classes on hot paths: their attributes become fields. `isinstance` with a struct's class is slow when the
  answer is no, so test for the usual class.
"""

import fcntl
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

from quorate._compiled import BUILDS_PATH, build_path

ROOT = Path(__file__).parents[1]
WORK = ROOT / "build"
LOG = WORK / "compile.log"
LOCK = WORK / "compile.lock"
"""A file that is locked while a compiler runs, and contains that compiler's process group id."""
FAILED = WORK / "compile.failed"
"""A file that names the last failed build, so that `make run` does not try it again in the background."""
KEPT_BUILDS = 3
"""The number of builds to keep, because nodes that run on an older build may still import modules from it."""
MISSING = (
    "To compile the hot modules, install a C compiler and Python's headers "
    "(on Debian and Ubuntu: apt install gcc python3-dev)."
)


def can_compile() -> bool:
    compiler = os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc"
    return bool(shutil.which(compiler.split()[0])) and Path(sysconfig.get_path("include"), "Python.h").exists()


def compile_modules() -> bool:
    """Compile in a separate folder, and move the build into place. Return False if that fails."""
    for leftover in WORK.glob("compiling-*"):
        shutil.rmtree(leftover, ignore_errors=True)
    with tempfile.TemporaryDirectory(prefix="compiling-", dir=WORK) as folder, LOG.open("w") as log:
        copy = Path(folder)
        shutil.copytree(ROOT / "src", copy / "src", ignore=shutil.ignore_patterns("__pycache__", "compiled"))
        shutil.copytree(ROOT / "tools", copy / "tools", ignore=shutil.ignore_patterns("__pycache__"))
        for name in ("setup.py", "pyproject.toml", "README.md"):
            shutil.copy(ROOT / name, copy)
        command = [sys.executable, "setup.py", "-q", "build_ext", "--build-lib", "lib", "--build-temp", "objects"]
        environment = {**os.environ, "QUORATE_COMPILE": "1"}
        if subprocess.run(command, cwd=copy, env=environment, stdout=log, stderr=log, check=False).returncode:
            return False
        (made,) = (copy / "lib" / "quorate" / "compiled").iterdir()
        BUILDS_PATH.mkdir(exist_ok=True)
        made.rename(BUILDS_PATH / made.name)
    for old in sorted(BUILDS_PATH.iterdir(), key=lambda build: build.stat().st_mtime)[:-KEPT_BUILDS]:
        shutil.rmtree(old)
    return True


def compile_here() -> str:
    """Compile now, or wait for another process that is compiling. Return a message that describes the result."""
    with LOCK.open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        LOCK.write_text(str(os.getpgrp()))
        wanted = build_path()
        if not wanted.exists():
            FAILED.unlink(missing_ok=True)
            if not compile_modules():
                FAILED.write_text(wanted.name)
                return f"The hot modules could not be compiled and run as plain Python. See {LOG.relative_to(ROOT)}"
    return (
        "The hot modules are compiled."
        if build_path() == wanted
        else "The sources have changed meanwhile. Compile again."
    )


def running_compiler() -> str | None:
    """The process group that is compiling this checkout, if there is one."""
    with LOCK.open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return LOCK.read_text()
    return None


def has_failed() -> bool:
    """True if an earlier attempt to compile the current sources has failed."""
    return FAILED.exists() and FAILED.read_text() == build_path().name


def main() -> int:
    """Returns the exit code: 1 if there is a compiler, and it failed."""
    WORK.mkdir(exist_ok=True)
    if build_path().exists():
        pass
    elif not can_compile():
        print(f"The hot modules run as plain Python. {MISSING}")
    else:
        print(f"Compiling the hot modules, which takes a few minutes (log: {LOG.relative_to(ROOT)})", flush=True)
        print(compile_here())
        return int(FAILED.exists())
    return 0


if __name__ == "__main__":
    sys.exit(main())
