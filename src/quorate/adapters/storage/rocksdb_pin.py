"""A point-in-time view of a RocksDB column family, implemented with one iterator that seeks for each scan.

RocksDB's snapshots are not used, because the iterators that `rocksdict` makes from them show later writes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from rocksdict import Rdict, RdictIter

from quorate.base.errors import StorageError


class RocksDbPin:
    """Implements the `Pin` port. It holds the only reference to its iterator, which keeps the database open."""

    def __init__(self, family: Rdict, failed: Callable[[Exception], StorageError]) -> None:
        self._iterator: RdictIter | None = family.iter()
        self._failed = failed

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        self._open().seek(start)
        while self._open().valid():
            key = self._open().key()
            if key >= end:
                return
            yield key, self._open().value()
            self._open().next()
        try:
            self._open().status()
        except Exception as error:
            raise self._failed(error) from error

    def close(self) -> None:
        self._iterator = None

    def _open(self) -> RdictIter:
        if self._iterator is None:
            raise StorageError("the snapshot or its store was closed")
        return self._iterator
