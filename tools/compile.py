"""Compiles the hot modules of this checkout: `make compile`. With --background, `make run` does it.

It works on a copy of the sources in a folder of its own under build/, and moves the result into place in one step
(`quorate._compiled`). So it can be stopped at any time, sources may change while it runs, and nodes can start.
A lock lets one run at a time. In the background it has the lowest priority, and Ctrl-C does not stop it.
"""

from __future__ import annotations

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
FAILED = WORK / "compile.failed"
"""Names the build that failed last, which the background does not try again."""
KEPT_BUILDS = 3
"""Nodes that still run on an older build may yet import modules from it."""
MISSING = (
    "To compile the hot modules, install a C compiler and Python's headers "
    "(on Debian and Ubuntu: apt install gcc python3-dev)."
)


def can_compile() -> bool:
    compiler = os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc"
    return bool(shutil.which(compiler.split()[0])) and Path(sysconfig.get_path("include"), "Python.h").exists()


def compile_modules() -> bool:
    """Build in a folder aside, and move the build into place."""
    for leftover in WORK.glob("compiling-*"):
        shutil.rmtree(leftover, ignore_errors=True)
    with tempfile.TemporaryDirectory(prefix="compiling-", dir=WORK) as folder, LOG.open("w") as log:
        copy = Path(folder)
        shutil.copytree(ROOT / "src", copy / "src", ignore=shutil.ignore_patterns("__pycache__", "compiled"))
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
    """Compile now, or wait until another process has; what came of it."""
    with (WORK / "compile.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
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


def compile_in_background() -> str:
    """Start compiling if that is of use; which modules run until then."""
    if os.environ.get("QUORATE_PURE") == "1":
        return "Running plain Python, as QUORATE_PURE=1 asks."
    wanted = build_path()
    if wanted.exists():
        return "Running the compiled modules."
    if not can_compile():
        return f"Running plain Python, which is slower. {MISSING}"
    if FAILED.exists() and FAILED.read_text() == wanted.name:
        return f"Running plain Python: compiling failed. See {LOG.relative_to(ROOT)}; `make compile` tries again."
    subprocess.Popen(
        ["nice", "-n", "19", sys.executable, __file__],
        stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0,
    )  # fmt: skip
    return "Running plain Python. The hot modules are being compiled in the background, for the next start."


def main() -> int:
    """Returns the exit code: 1 if there is a compiler, and it failed."""
    WORK.mkdir(exist_ok=True)
    if "--background" in sys.argv:
        print(compile_in_background())
    elif build_path().exists():
        pass
    elif not can_compile():
        print(f"The hot modules run as plain Python. {MISSING}")
    else:
        print(f"Compiling the hot modules, which takes a minute or two (log: {LOG.relative_to(ROOT)})", flush=True)
        print(compile_here())
        return int(FAILED.exists())
    return 0


if __name__ == "__main__":
    sys.exit(main())
