"""Starts a node as a fork of this process, which saves the time that a new interpreter needs for its imports.

The parent must have no threads. Where forking is unsafe, as on macOS, a new interpreter starts instead.
"""

import asyncio
import gc
import logging
import os
import signal
import socket
import sys
import threading
from collections.abc import Mapping, Sequence
from importlib import import_module
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

from quorate._platform import start_method
from quorate._process import start_child

if TYPE_CHECKING:
    from multiprocessing.process import BaseProcess

_NODE_MODULES: Final = (
    "quorate.cli.main",
    "quorate.cli.nodes.start",
    "quorate.server.process",
    "quorate.server.directory.healing",
    "importlib.resources.readers",
    "encodings.idna",
)
"""The modules that a node imports while it starts."""
_DESCRIPTORS_MAX: Final = 4_096
"""An upper bound on the file descriptors of the supervisor, even for the largest local cluster."""

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def prepare_forks() -> None:
    """Import what each node would otherwise import for itself."""
    if start_method() == "fork":
        gc.disable()  # Pause garbage collection: imports leave little garbage, and searching for it is slow.
        for name in _NODE_MODULES:
            import_module(name)
        gc.freeze()
        gc.enable()


def can_fork() -> bool:
    import multiprocessing  # noqa: PLC0415 - see `ForkedNode.start`

    return start_method() == "fork" and threading.active_count() == 1 and not multiprocessing.current_process().daemon


class ForkedNode:
    """A node's process, with the parts of `asyncio.subprocess.Process` that the supervisor uses."""

    def __init__(self, process: BaseProcess, streams: Sequence[Streams]) -> None:
        self._process = process
        self._streams = streams
        self.stdin, self.stdout, self.stderr = streams[0][1], streams[1][0], streams[2][0]

    @classmethod
    async def start(
        cls, arguments: list[str], descriptors: Sequence[int] = (), environment: Mapping[str, str] | None = None
    ) -> ForkedNode:
        """Run `quorate` with these arguments.

        A host's worker also inherits `descriptors`, which needs `can_fork`, and gets its own process group.
        """
        import multiprocessing  # noqa: PLC0415 - slow to import, and `quorate up` does not need it

        ours, theirs = zip(*(socket.socketpair() for _ in range(3)), strict=True)
        context: Any = multiprocessing.get_context(start_method())
        process = context.Process(
            target=_run_node_in_child, args=(arguments, theirs, descriptors, environment or {}), daemon=True
        )
        start_child(process)
        for end in theirs:
            end.close()
        return cls(process, [await asyncio.open_connection(sock=end) for end in ours])

    @property
    def pid(self) -> int | None:
        return self._process.pid

    @property
    def returncode(self) -> int | None:
        return self._process.exitcode

    def send_signal(self, number: int) -> None:
        if self._process.pid is not None and self.returncode is None:
            os.kill(self._process.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    async def wait(self) -> int:
        """Wait for the exit code of a process that is ending."""
        while (code := self.returncode) is None:  # noqa: ASYNC110 - a thread that waits would make forks unsafe
            await asyncio.sleep(0.001)
        for _, writer in self._streams:
            writer.close()
        return code


def _run_node_in_child(
    arguments: list[str], standard_streams: Sequence[socket.socket], kept: Sequence[int], environment: Mapping[str, str]
) -> None:
    """Run in the child: drop the parent's signal handlers and descriptors, and start the node."""
    # Inherited objects must never be collected: they would close descriptors whose numbers the node has reused.
    gc.freeze()
    logging.root.handlers.clear()  # Close the parent's log now, for the same reason.
    os.environ.update(environment)
    if kept:
        os.setpgid(0, 0)
    signal.set_wakeup_fd(-1)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)
    for descriptor, stream in enumerate(standard_streams):
        os.dup2(stream.fileno(), descriptor)
        stream.close()
    for below, above in pairwise([len(standard_streams) - 1, *sorted(kept), _DESCRIPTORS_MAX]):
        os.closerange(below + 1, above)
    sys.stdin = os.fdopen(0)  # multiprocessing has replaced stdin with the null device.
    import_module("quorate.cli.main").main(arguments)
