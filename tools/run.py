"""`make run`: runs a command, and compiles the hot modules in the background for the next start.

    python tools/run.py COMMAND [ARGUMENT ...]

The compiler has the lowest priority and its own process group, so Ctrl-C stops only the command. Otherwise someone who
runs a cluster for a minute at a time would never get the compiled modules. The last line says what the compiler does.
QUORATE_COMPILE=0 starts no compiler, but still uses a build that exists.
"""

import os
import signal
import subprocess
import sys

import compile as compiler

from quorate._compiled import build_path

LOG = compiler.LOG.relative_to(compiler.ROOT)
FAILURE = f"The hot modules could not be compiled. See {LOG}; `make compile` tries again."


def reason_not_to_compile() -> str | None:
    if os.environ.get("QUORATE_PURE") == "1":
        return "Running plain Python, as QUORATE_PURE=1 asks."
    if build_path().exists():
        return "Running the compiled modules."
    if os.environ.get("QUORATE_COMPILE") == "0":
        return "Running plain Python, and compiling nothing, as QUORATE_COMPILE=0 asks."
    if not compiler.can_compile():
        return f"Running plain Python, which is slower. {compiler.MISSING}"
    if compiler.has_failed():
        return f"Running plain Python. {FAILURE}"
    return None


def start_compiler() -> subprocess.Popen[bytes] | None:
    """Start the compiler in the background. Return None if one is already running."""
    if compiler.running_compiler() is not None:
        return None
    return subprocess.Popen(
        ["nice", "-n", "19", sys.executable, compiler.__file__],
        stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0,
    )  # fmt: skip


def progress(started: subprocess.Popen[bytes] | None) -> str:
    # Check the process that this run started first, because it may not hold the lock yet.
    group = started.pid if started is not None and started.poll() is None else compiler.running_compiler()
    if build_path().exists():
        return "The hot modules are compiled. The next `make run` uses them."
    if compiler.has_failed():
        return FAILURE
    if group is not None:
        return f"The compiler is still running in the background, for the next start. To stop it: kill -TERM -{group}"
    return "The compiler has stopped, and these sources are not compiled. The next `make run` starts it again."


def run(command: list[str]) -> int:
    """Run `command`, and return its exit code as a shell would report it."""
    # Ignore these signals, which the terminal also sends to the command. Use a handler, as SIG_IGN would be inherited.
    for number in (signal.SIGINT, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    with subprocess.Popen(command) as process:
        # Forward SIGTERM, because make sends it only to this process.
        signal.signal(signal.SIGTERM, lambda *_: process.terminate())
    return process.returncode if process.returncode >= 0 else 128 - process.returncode


def main(command: list[str]) -> int:
    compiler.WORK.mkdir(exist_ok=True)
    if reason := reason_not_to_compile():
        print(reason, flush=True)
        return run(command)
    started = start_compiler()
    print("Running plain Python. The hot modules are being compiled in the background, for the next start.", flush=True)
    code = run(command)
    print(progress(started))
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
