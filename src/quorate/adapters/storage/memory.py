"""A storage engine that keeps everything in memory, for tests, trials and the simulator.

It passes the same conformance tests as RocksDB: write batches are atomic, `sync` answers later on the event loop, and a
closed engine refuses everything. A scan copies its range when it begins, so it does not see later writes.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence

from sortedcontainers import SortedDict

from quorate.base.errors import StorageError
from quorate.base.ports import OpenReport, Row, Scheduler, Space, WriteOperation

FRESH_STORE_REPORT = OpenReport(fresh=True, clean=True, may_have_lost_writes=False)


class CopiedPin:
    """Implements the `Pin` port with a copy of the pairs, which must be in key order."""

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        self._pairs = list(pairs)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return iter(self._pairs[bisect_left(self._pairs, (start,)) : bisect_left(self._pairs, (end,))])

    def close(self) -> None:
        self._pairs = []


class NoDiskReads:
    """Implements the `DiskReads` port for an engine that has all rows in memory."""

    waited_ms = 0.0

    def watch(self, on_speed: Callable[[bool], None]) -> None:
        on_speed(False)

    def is_cold(self, row: Row) -> bool:
        return False

    def warm(self, row: Row, done: Callable[[Row], None]) -> None:
        done(row)

    def watch_errors(self, on_error: Callable[[StorageError], None]) -> None:
        pass

    def retry_failed_read(self, done: Callable[[StorageError | None], None]) -> None:
        done(None)


class MemoryEngine:
    """Implements the `Engine` port in memory. `sync` answers through `scheduler`."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._values: list[SortedDict] = [SortedDict() for _ in Space]
        self._open = True
        self._write_count = 0
        self._report = FRESH_STORE_REPORT
        self.reads = NoDiskReads()

    @property
    def report(self) -> OpenReport:
        return self._report

    def get(self, space: Space, key: bytes) -> bytes | None:
        if not self._open:
            self._raise_closed()
        value: bytes | None = self._values[space].get(key)
        return value

    def get_many(self, space: Space, keys: list[bytes]) -> list[bytes | None]:
        return [self.get(space, key) for key in keys]

    def scan(self, space: Space, start: bytes, end: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        if not self._open:
            self._raise_closed()
        values = self._values[space]
        return self._yield_while_open([(key, values[key]) for key in values.irange(start, end, (True, False), reverse)])

    def bulk_scan(self, space: Space, start: bytes, end: bytes, caches: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return self.scan(space, start, end)

    def pin(self) -> CopiedPin:
        return CopiedPin(self.scan(Space.DATA, b"", b"\xff" * 4))

    def write(self, batch: Sequence[WriteOperation]) -> None:
        if not self._open:
            self._raise_closed()
        self._write_count += len(batch)
        for space, key, value in batch:
            self._put_or_delete(space, key, value)

    def delete_range(self, space: Space, start: bytes, end: bytes, size_bytes: int = 0) -> None:
        self.write([(space, key, None) for key, _ in self.scan(space, start, end)])

    def sync(self, done: Callable[[StorageError | None], None]) -> None:
        if not self._open:
            self._raise_closed()
        self._scheduler.call_soon(lambda: done(None))

    def write_count(self) -> int:
        return self._write_count

    def data_bytes(self) -> int:
        return sum(len(key) + len(value) for key, value in self.scan(Space.DATA, b"", b"\xff" * 4))

    def free_fraction(self) -> float:
        """Return 1.0, because this engine has no disk that could fill."""
        if not self._open:
            self._raise_closed()
        return 1.0

    def close(self) -> None:
        self._open = False

    def _put_or_delete(self, space: Space, key: bytes, value: bytes | None) -> None:
        if value is None:
            self._values[space].pop(key, None)
        else:
            self._values[space][key] = value

    def _yield_while_open(self, pairs: list[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        """Yield `pairs` for as long as the engine is open, as a scan of a real store does."""
        for pair in pairs:
            if not self._open:
                self._raise_closed()
            yield pair

    def _raise_closed(self) -> None:
        raise StorageError("the memory engine is closed; open a new one")
