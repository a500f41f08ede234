"""Starts `quorate` as a fork of a process that has imported it already.

The tests start thousands of nodes and commands, and importing the same modules would take most of their time.
`Forked` has those methods of `subprocess.Popen` that the tests use. How users start the program is tested with
`subprocess`, for example in `tests/smoke/test_up.py`.
"""

import io
import multiprocessing
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import Final

from quorate.cli import main as program

_FORK_SERVER: Final = multiprocessing.get_context("forkserver")
_FORK_SERVER.set_forkserver_preload(["tests.support.processes.forked_modules"])


class Forked:
    """A forked process that runs `quorate` with these arguments. `files` are the descriptors of its stdin, stdout and
    stderr.

    A `daemon` is ended with the process that started it, and cannot use multiprocessing.
    """

    def __init__(
        self, arguments: Sequence[str], environment: Mapping[str, str], files: tuple[int, int, int], daemon: bool
    ) -> None:
        theirs = [Connection(os.dup(file)) for file in files]  # multiprocessing can pass these to a child.
        self._process = _FORK_SERVER.Process(
            target=_run_in_child, args=(list(arguments), dict(environment), theirs), daemon=daemon
        )
        self._process.start()
        for file in theirs:
            file.close()

    @property
    def pid(self) -> int:
        assert self._process.pid is not None
        return self._process.pid

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, timeout: float) -> int:
        self._process.join(timeout)
        code = self._process.exitcode
        if code is None:
            raise subprocess.TimeoutExpired(self._process.name, timeout)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):  # The process may have ended in the meantime.
                os.kill(self.pid, number)


def run_forked(
    arguments: Sequence[str], environment: Mapping[str, str], stdin: bytes, timeout: float
) -> subprocess.CompletedProcess[bytes]:
    """Run a command in a fork, like `subprocess.run` with `capture_output`."""
    with tempfile.TemporaryFile() as given, tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        given.write(stdin)
        given.seek(0)
        process = Forked(arguments, environment, (given.fileno(), out.fileno(), err.fileno()), daemon=False)
        try:
            code = process.wait(timeout)
        finally:
            process.send_signal(signal.SIGKILL)
        for file in (out, err):
            file.seek(0)
        return subprocess.CompletedProcess(arguments, code, out.read(), err.read())


def _run_in_child(arguments: list[str], environment: dict[str, str], files: list[Connection]) -> None:
    for number, file in enumerate(files):
        os.dup2(file.fileno(), number)
        file.close()
    os.environ.clear()
    os.environ.update(environment)
    stdin = io.FileIO(0)  # multiprocessing has closed the original `sys.stdin`.
    stdin.name = "<stdin>"
    sys.stdin = io.TextIOWrapper(io.BufferedReader(stdin))
    sys.argv = [program.__file__, *arguments]
    program.main(arguments)
