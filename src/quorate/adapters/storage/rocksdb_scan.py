"""An ordered scan over a range of a RocksDB column family, which does not see writes made after it began.

A scan holds memory and files, and keeps the database open. It releases them when it ends, fails, is closed or dropped,
or when its engine closes. `rocksdict`'s own faster iterator is not used, because it ends silently when a read fails.
"""

from collections.abc import Callable, Iterator
from functools import partial
from operator import call
from pathlib import Path
from typing import Final

from rocksdict import Rdict, RdictIter, ReadOptions

from quorate.adapters.storage.failures import read_error
from quorate.adapters.storage.rocksdb_options import bulk_read_options
from quorate.adapters.storage.rocksdb_reads import RocksDbReads
from quorate.base.errors import StorageError
from quorate.base.limits import KIB
from quorate.base.ports import BatchedScan

_TIMED_BYTES: Final = 4 * KIB
"""`take` times this many bytes of rows together: one block of a table, and so at most one wait for the disk."""


class RocksDbScan(BatchedScan):
    """Iterates over the pairs with start ≤ key < end. Raises `StorageError` if a read fails or the engine was
    closed."""

    __slots__ = (
        "__weakref__",
        "_closed_early",
        "_end",
        "_iterator",
        "_move",
        "_path",
        "_reverse",
        "_start",
        "_translate_error",
    )

    def __init__(
        self,
        family: Rdict,
        path: Path,
        start: bytes,
        end: bytes,
        reverse: bool = False,
        failed: Callable[[Exception], StorageError] | None = None,
        options: ReadOptions | None = None,
        reads: RocksDbReads | None = None,
    ) -> None:
        self._translate_error = failed or partial(read_error, path)
        self._move: Callable[[Callable[[], None]], None] = call if reads is None else reads.time_move
        options = options or ReadOptions()
        options.set_iterate_upper_bound(end)
        # Keep these bytes alive: RocksDB holds a pointer to them, and the binding holds no reference.
        self._end = end
        # This class checks the lower bound itself, because `rocksdict` wrongly sets it as the upper bound.
        self._start = start
        self._path = path
        self._closed_early = False
        iterator = family.iter(options)
        self._iterator: RdictIter | None = iterator
        self._move(iterator.seek_to_last if reverse else partial(iterator.seek, start))
        self._reverse = reverse

    def __next__(self) -> tuple[bytes, bytes]:
        iterator = self._iterator
        if iterator is None:
            if self._closed_early:
                raise StorageError(f"the store in {self._path} was closed during a scan; open it and scan again")
            raise StopIteration
        if iterator.valid():
            pair = (iterator.key(), iterator.value())
            if not self._reverse:
                self._move(iterator.next)
                return pair
            if pair[0] >= self._start:
                self._move(iterator.prev)
                return pair
        self._iterator = None
        failure: StorageError | None = None
        try:
            iterator.status()
        except Exception as error:
            failure = self._translate_error(error)
        del iterator  # Drop the iterator, or the traceback would keep the database open.
        if failure is not None:
            raise failure
        raise StopIteration

    def take(
        self, rows_max: int, bytes_max: int, is_over: Callable[[], bool]
    ) -> tuple[list[tuple[bytes, bytes]], bool]:
        found: list[tuple[bytes, bytes]] = []
        size_bytes = 0

        def read_block() -> None:
            nonlocal size_bytes
            iterator = self._iterator
            assert iterator is not None and not self._reverse
            end_bytes = min(bytes_max, size_bytes + _TIMED_BYTES)
            for _ in range(max(1, rows_max - len(found))):
                key = iterator.key()
                value = iterator.value()
                found.append((key, value))
                iterator.next()
                size_bytes += len(key) + len(value)
                if size_bytes >= end_bytes or not iterator.valid():
                    break

        while self._iterator is not None and self._iterator.valid():
            self._move(read_block)
            if len(found) >= rows_max or size_bytes >= bytes_max or is_over():
                return found, True
        next(self, None)  # Raises if the scan has ended for any reason but the end of its range.
        return found, False

    def close(self) -> None:
        """Release the iterator. Further steps raise `StorageError`, unless the scan had already ended."""
        if self._iterator is not None:
            self._closed_early = True
            self._iterator = None


class RocksDbPin:
    """Implements the `Pin` port, a point-in-time view, with one iterator that seeks for each scan.

    RocksDB's snapshots are not used, because the iterators that `rocksdict` makes from them show later writes.
    """

    def __init__(self, family: Rdict, failed: Callable[[Exception], StorageError], reads: RocksDbReads) -> None:
        self._move = reads.time_move
        self._iterator: RdictIter | None = family.iter(bulk_read_options(caches=True))
        self._translate_error = failed

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        self._move(partial(self._require_iterator().seek, start))
        while self._require_iterator().valid():
            key = self._require_iterator().key()
            if key >= end:
                return
            yield key, self._require_iterator().value()
            self._move(self._require_iterator().next)
        try:
            self._require_iterator().status()
        except Exception as error:
            raise self._translate_error(error) from error

    def close(self) -> None:
        self._iterator = None

    def _require_iterator(self) -> RdictIter:
        if self._iterator is None:
            raise StorageError("the snapshot or its store was closed")
        return self._iterator
