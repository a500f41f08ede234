"""One ordered walk over a range of a RocksDB column family.

The iterator is made when the scan begins, so the walk sees one moment whatever is written meanwhile. It pins memory
and files of that moment: it lets go of them at the range's end, at an error, when it is closed, when it is dropped, and
when its engine is closed (a live iterator would keep the database open and its directory locked).

Rejected: `rocksdict`'s own pair iterator, which is faster and ends silently when a read fails, so that a damaged block
would look like the end of the data; and a generator, which would end silently when its engine is closed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

from rocksdict import Rdict, RdictIter, ReadOptions

from quorate.adapters.storage.failures import read_error
from quorate.base.errors import StorageError


class RocksDbScan(Iterator[tuple[bytes, bytes]]):
    """Pairs with start ≤ key < end in key order, or `reverse`.

    Raises `StorageError` if a read fails or the engine was closed.
    """

    __slots__ = ("__weakref__", "_closed_early", "_end", "_iterator", "_on_error", "_path", "_reverse", "_start")

    def __init__(
        self,
        family: Rdict,
        path: Path,
        start: bytes,
        end: bytes,
        reverse: bool = False,
        on_error: Callable[[Exception], object] = lambda error: None,
    ) -> None:
        self._on_error = on_error
        options = ReadOptions()
        options.set_iterate_upper_bound(end)
        # RocksDB keeps a pointer to these bytes, and the binding does not keep the bytes.
        self._end = end
        # Compared here: `rocksdict` sets the upper bound when it is given a lower one.
        self._start = start
        self._path = path
        self._closed_early = False
        iterator = family.iter(options)
        self._iterator: RdictIter | None = iterator
        if reverse:
            iterator.seek_to_last()
        else:
            iterator.seek(start)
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
                iterator.next()
                return pair
            if pair[0] >= self._start:
                iterator.prev()
                return pair
        self._iterator = None
        failure: StorageError | None = None
        try:
            iterator.status()
        except Exception as error:
            self._on_error(error)
            failure = read_error(self._path, error)
        del iterator  # The traceback must not keep it: it would keep the database open.
        if failure is not None:
            raise failure
        raise StopIteration

    def close(self) -> None:
        """Let go of what the scan pins. Further steps raise, unless the scan had ended."""
        if self._iterator is not None:
            self._closed_early = True
            self._iterator = None
