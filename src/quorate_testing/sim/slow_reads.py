"""The cache and the read latency of a simulated disk. Implements the `DiskReads` port.

A background read takes virtual time. A read on the event loop cannot, so it is counted instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.base.ports import Row
from quorate_testing.sim.loop import Process
from quorate_testing.sim.random_streams import SeededRng

ROWS_PER_BLOCK: Final = 4
"""A scan waits for the disk when it begins, and after every so many rows."""


class SlowReads:
    """Every row is cold, even an absent one, until it is read or written."""

    def __init__(self, process: Process, rng: SeededRng, read_ms: float, rows_max: int) -> None:
        self._process = process
        self._rng = rng
        self._read_ms = read_ms
        self._rows_max = rows_max
        self._cached: dict[Row, None] = {}
        self._on_speed: Callable[[bool], None] = lambda is_slow: None
        self.waited_ms = 0.0
        self.on_blocked: Callable[[Row], None] = lambda row: None
        """Called when a get on the event loop finds its row cold."""

    def set_latency(self, read_ms: float) -> None:
        """Empty the cache, and let a read take `read_ms` on average. With 0, no row is cold."""
        self._read_ms, self._cached = read_ms, {}
        self._on_speed(read_ms > 0)

    def watch(self, on_speed: Callable[[bool], None]) -> None:
        self._on_speed = on_speed
        on_speed(self._read_ms > 0)

    def is_cold(self, row: Row) -> bool:
        return self._read_ms > 0 and row not in self._cached

    def warm(self, row: Row, done: Callable[[Row], None]) -> None:
        def on_read() -> None:
            self.cache(row)
            done(row)

        self._process.call_later(self._read_ms * (0.25 + 1.5 * self._rng.random()), on_read)

    def cache(self, row: Row) -> None:
        if self._read_ms:
            self._cached[row] = None
            if len(self._cached) > self._rows_max:
                del self._cached[next(iter(self._cached))]

    def on_get(self, row: Row) -> None:
        if self.is_cold(row):
            self.wait()
            self.on_blocked(row)
            self.cache(row)

    def wait(self) -> None:
        self.waited_ms += self._read_ms
