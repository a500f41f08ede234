"""An ordered set of byte strings for the memory engine, kept as a list of short sorted blocks.

An insertion moves only one block, where a flat list would move half of all keys. No block is empty, the blocks are in
order, and `_firsts[i] == _blocks[i][0]`.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort

_BLOCK_KEYS_MAX = 1024


class OrderedKeys:
    """A set of `bytes` in lexicographic order. `add` and `remove` trust the caller to know whether a key is present."""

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
