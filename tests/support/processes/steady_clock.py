"""A clock that pauses while this process is stalled, for tests of the clients against servers in the same process.

Timeouts expire as usual, so a test can use the default ones. But a stall of the machine advances the clock by at most
`STEP_MAX_S`. The clients, their sockets, queues and pauses, and all event loops use this clock.

Rejected: replacing `time.monotonic`. A module that is imported during the test would keep the replacement.
"""

import asyncio
import importlib
import os
import pkgutil
import queue
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import ModuleType
from typing import Any

import pytest

import quorate.client

TICK_S = 0.005
STEP_MAX_S = 0.02


class SteadyClock:
    def __init__(self) -> None:
        self._lock = threading.RLock()  # Reentrant, because a finaliser may read the clock.
        self._last_read_s = time.monotonic()
        self._stalled_s = 0.0
        self._pid = os.getpid()

    def monotonic(self) -> float:
        """A clock that skips stalls. It must be read every `TICK_S`, because a longer gap counts as a stall."""
        if os.getpid() != self._pid:  # A forked child has no thread that reads the clock regularly.
            return time.monotonic() - self._stalled_s
        with self._lock:
            before_s, self._last_read_s = self._last_read_s, time.monotonic()
            self._stalled_s += max(0.0, self._last_read_s - before_s - STEP_MAX_S)
            return self._last_read_s - self._stalled_s

    def parts_of(self, seconds: float) -> Iterator[float]:
        """Yield real durations to sleep for, until `seconds` have passed on this clock."""
        ends_s = self.monotonic() + seconds
        while (left_s := ends_s - self.monotonic()) > 0:
            yield left_s

    def sleep(self, seconds: float) -> None:
        for part_s in self.parts_of(seconds):
            time.sleep(part_s)


def _make_steady_queue_class(clock: SteadyClock) -> type:
    class SteadyQueue(queue.SimpleQueue[Any]):
        def get(self, block: bool = True, timeout: float | None = None) -> Any:
            if not block or timeout is None:
                return super().get(block)
            for part_s in clock.parts_of(timeout):
                with suppress(queue.Empty):
                    return super().get(timeout=part_s)
            return super().get(False)

    return SteadyQueue


def _patch_sockets(clock: SteadyClock, patch: pytest.MonkeyPatch) -> None:
    usual = socket.socket.recv

    def recv(self: socket.socket, *arguments: int) -> bytes:
        timeout_s = self.gettimeout()
        if not timeout_s:
            return usual(self, *arguments)
        try:
            for part_s in clock.parts_of(timeout_s):
                self.settimeout(part_s)
                with suppress(TimeoutError):
                    return usual(self, *arguments)
            raise TimeoutError
        finally:
            self.settimeout(timeout_s)

    patch.setattr(socket.socket, "recv", recv)


@contextmanager
def steady_time(*more_modules: ModuleType) -> Iterator[None]:
    """A context manager in which the clients use a `SteadyClock`, as do `monotonic` and `sleep` in `more_modules`."""
    clock, over = SteadyClock(), threading.Event()

    def tick() -> None:
        while not over.wait(TICK_S):
            clock.monotonic()

    replacements = {
        "monotonic": (time.monotonic, clock.monotonic),
        "sleep": (time.sleep, clock.sleep),
        "SimpleQueue": (queue.SimpleQueue, _make_steady_queue_class(clock)),
    }
    found = pkgutil.walk_packages(quorate.client.__path__, "quorate.client.")
    with pytest.MonkeyPatch.context() as patch:
        for module in [*(importlib.import_module(one.name) for one in found), *more_modules]:
            for name, (usual, steady) in replacements.items():
                if getattr(module, name, None) is usual:
                    patch.setattr(module, name, steady)
        patch.setattr(asyncio.BaseEventLoop, "time", lambda _: clock.monotonic())
        _patch_sockets(clock, patch)
        ticker = threading.Thread(target=tick, daemon=True)
        ticker.start()
        try:
            yield
        finally:
            over.set()
            ticker.join()
