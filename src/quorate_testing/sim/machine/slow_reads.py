"""The cache and the read latency of a simulated disk. Implements the `DiskReads` port.

A background read takes virtual time. A read on the event loop cannot advance time, so it is counted instead.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.ports import Rng, Row, Scheduler, Space, WriteOperation
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import Streams

ROWS_PER_BLOCK: Final = 4
"""A scan waits for the disk once per this many uncached rows."""


def has_slow_reads(streams: Streams, options: SimOptions) -> bool:
    return options.slow_reads or streams.stream("slow reads").chance(0.25)


class SlowReads:
    """A simulated cache in which every row, even an absent one, is *cold* (uncached) until it is read or written."""

    def __init__(self, scheduler: Scheduler, rng: Rng, read_ms: float, rows_max: int) -> None:
        self._scheduler = scheduler
        self._rng = rng
        self._read_ms = read_ms
        self._rows_max = rows_max
        self._cached_rows: dict[Row, None] = {}
        self._on_speed_change: Callable[[bool], None] = lambda is_slow: None
        self.waited_ms = 0.0
        self.on_blocked: Callable[[Row], None] = lambda row: None
        """Called when a get on the event loop would block, because its row is not cached."""
        self._on_error: Callable[[StorageError], None] = lambda error: None
        self._present_error: Callable[[], StorageError | None] = lambda: None

    def set_latency(self, read_ms: float) -> None:
        """Empty the cache, and let a read take `read_ms` on average. With 0, every row counts as cached."""
        self._read_ms, self._cached_rows = read_ms, {}
        self._on_speed_change(read_ms > 0)

    def watch(self, on_speed: Callable[[bool], None]) -> None:
        self._on_speed_change = on_speed
        on_speed(self._read_ms > 0)

    def is_cold(self, row: Row) -> bool:
        return self._read_ms > 0 and row not in self._cached_rows

    def warm(self, row: Row, done: Callable[[Row], None]) -> None:
        def on_read() -> None:
            self._add_to_cache(row)
            done(row)

        self._scheduler.call_later(self._read_ms * (0.25 + 1.5 * self._rng.random()), on_read)

    def watch_errors(self, on_error: Callable[[StorageError], None]) -> None:
        self._on_error = on_error

    def retry_failed_read(self, done: Callable[[StorageError | None], None]) -> None:
        self._scheduler.call_soon(lambda: done(self._present_error()))

    def check(self, present_error: Callable[[], StorageError | None]) -> None:
        """Report and raise `present_error()`, if there is one. A retry calls it again."""
        if (error := present_error()) is not None:
            self._present_error = present_error
            self._scheduler.call_soon(lambda: self._on_error(error))
            raise error

    def _add_to_cache(self, row: Row) -> None:
        if self._read_ms:
            self._cached_rows[row] = None
            if len(self._cached_rows) > self._rows_max:
                del self._cached_rows[next(iter(self._cached_rows))]

    def on_get(self, row: Row) -> None:
        if self.is_cold(row):
            self.waited_ms += self._read_ms
            self.on_blocked(row)
            self._add_to_cache(row)

    def on_write(self, batch: Sequence[WriteOperation]) -> None:
        for space, key, _ in batch if self._read_ms else ():
            self._add_to_cache((space, key))

    def scanned(self, space: Space, pairs: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        """Yield the `pairs` of a scan, caching each row and adding up the time spent waiting for the disk."""
        cold = 0
        for pair in pairs:
            if self.is_cold(row := (space, pair[0])):
                self.waited_ms += 0 if cold % ROWS_PER_BLOCK else self._read_ms
                cold += 1
                self._add_to_cache(row)
            yield pair
