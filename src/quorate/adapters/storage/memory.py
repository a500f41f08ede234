"""A storage engine that keeps everything in memory, for tests, trials and the simulator.

It passes the same conformance tests as RocksDB: batches are atomic, `sync` answers later on the event loop, and a
closed engine refuses everything. A scan copies its range when it begins, so it does not see later writes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator, Sequence

from quorate.base.errors import StorageError
from quorate.base.ports import OpenReport, Scheduler, Space, WriteOperation

FRESH = OpenReport(fresh=True, clean=True, may_have_lost_writes=False)


class CopiedPin:
    """Implements the `Pin` port with a copy of the pairs, which must be in key order."""

    def __init__(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        self._pairs = list(pairs)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return iter(self._pairs[bisect_left(self._pairs, (start,)) : bisect_left(self._pairs, (end,))])

    def close(self) -> None:
        self._pairs = []


class MemoryEngine:
    """Implements the `Engine` port in memory. `sync` answers through `scheduler`."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._values: list[dict[bytes, bytes]] = [{} for _ in Space]
        self._keys: list[OrderedKeys] = [OrderedKeys() for _ in Space]
        self._open = True
        self._report = FRESH

    @property
    def report(self) -> OpenReport:
        return self._report

    def get(self, space: Space, key: bytes) -> bytes | None:
        if not self._open:
            self._refuse()
        return self._values[space].get(key)

    def get_many(self, space: Space, keys: list[bytes]) -> list[bytes | None]:
        return [self.get(space, key) for key in keys]

    def scan(self, space: Space, start: bytes, end: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        if not self._open:
            self._refuse()
        values = self._values[space]
        pairs = [(key, values[key]) for key in self._keys[space].between(start, end)]
        return self._pairs(pairs[::-1] if reverse else pairs)

    def pin(self) -> CopiedPin:
        return CopiedPin(self.scan(Space.DATA, b"", b"\xff" * 4))

    def write(self, batch: Sequence[WriteOperation]) -> None:
        if not self._open:
            self._refuse()
        for space, key, value in batch:
            self._set(space, key, value)

    def sync(self, done: Callable[[StorageError | None], None]) -> None:
        if not self._open:
            self._refuse()
        self._scheduler.call_soon(lambda: done(None))

    def data_bytes(self) -> int:
        return sum(len(key) + len(value) for key, value in self.scan(Space.DATA, b"", b"\xff" * 4))

    def free_fraction(self) -> float:
        """Return 1.0, because this engine has no disk that could fill."""
        if not self._open:
            self._refuse()
        return 1.0

    def close(self) -> None:
        self._open = False

    def _set(self, space: Space, key: bytes, value: bytes | None) -> None:
        values = self._values[space]
        if value is None:
            if values.pop(key, None) is not None:
                self._keys[space].remove(key)
        else:
            if key not in values:
                self._keys[space].add(key)
            values[key] = value

    def _pairs(self, pairs: list[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        """Yield `pairs` for as long as the engine is open, as a scan of a real store does."""
        for pair in pairs:
            if not self._open:
                self._refuse()
            yield pair

    def _refuse(self) -> None:
        raise StorageError("the memory engine is closed; open a new one")


_BLOCK_KEYS_MAX = 1024


class OrderedKeys:
    """An ordered set of `bytes`, kept as a list of short sorted blocks, so that an insertion moves only one block.

    No block is empty, and `_firsts[i] == _blocks[i][0]`. The caller must know whether a key is present.
    """

    __slots__ = ("_blocks", "_firsts")

    def __init__(self) -> None:
        self._blocks: list[list[bytes]] = []
        self._firsts: list[bytes] = []

    def __len__(self) -> int:
        return sum(map(len, self._blocks))

    def add(self, key: bytes) -> None:
        """Add a key that is not in the set."""
        if not self._blocks:
            self._blocks.append([key])
            self._firsts.append(key)
            return
        index = self._block_of(key)
        block = self._blocks[index]
        insort(block, key)
        self._firsts[index] = block[0]
        if len(block) > _BLOCK_KEYS_MAX:
            upper = block[_BLOCK_KEYS_MAX // 2 :]
            del block[_BLOCK_KEYS_MAX // 2 :]
            self._blocks.insert(index + 1, upper)
            self._firsts.insert(index + 1, upper[0])

    def remove(self, key: bytes) -> None:
        """Remove a key that is in the set."""
        index = self._block_of(key)
        block = self._blocks[index]
        position = bisect_left(block, key)
        assert block[position] == key, "the key to remove is in the set"
        del block[position]
        if block:
            self._firsts[index] = block[0]
        else:
            del self._blocks[index]
            del self._firsts[index]

    def between(self, start: bytes, end: bytes) -> list[bytes]:
        """Return a new list of the keys with start ≤ key < end, in order."""
        found: list[bytes] = []
        if not self._blocks:
            return found
        for index in range(self._block_of(start), len(self._blocks)):
            if self._firsts[index] >= end:
                break
            block = self._blocks[index]
            if block[0] >= start and block[-1] < end:
                found += block
            else:
                found += block[bisect_left(block, start) : bisect_left(block, end)]
        return found

    def _block_of(self, key: bytes) -> int:
        """Return the index of the block that holds `key`, or would hold it."""
        return max(bisect_right(self._firsts, key) - 1, 0)
