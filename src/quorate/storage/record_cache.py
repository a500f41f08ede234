"""A cache of stored records in front of the engine, bounded in bytes.

A warm read from the engine takes 5 to 10 µs, and each request reads on two or three nodes. A cache hit takes 0.1 µs.

Two dicts approximate LRU. Writes, and hits in the old dict, go to the young dict. Entries are evicted from the old one,
newest first, and when it is empty the two dicts swap roles. Popular keys enter each dict early, so they are evicted
last. A hit in the young dict moves nothing. Dropping the old dict all at once would block the node for 10 to 20 ms per
25,000 records.

Invariant: the cache holds what the engine will hold once the queued write batch is written. A failed batch clears it.
"""

from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import astuple

from quorate.storage.cached_record import CachedRecord

Stored = tuple[int, int, bytes]
"""A stored record: (digest, the oldest actor id under which this node may write the key, encoded record)."""

ENTRY_OVERHEAD_BYTES: Final = 300
"""The memory that Python needs for an entry, in addition to its key and body."""

_make_entry: Final[Callable[[int, int, bytes], CachedRecord]] = CachedRecord
_fields_of: Final[Callable[[CachedRecord], Any]] = astuple
"""mypyc binds `Final` names at compile time, so these aliases save a lookup on each call."""


class RecordCache:
    """Maps storage keys to stored records, within `bytes_max` of memory."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        """The memory that the cached entries use."""
        self._young_generation: dict[bytes, CachedRecord] = {}
        self._old_generation: dict[bytes, CachedRecord] = {}
        self.excluded: set[bytes] = set()
        """The stored buckets whose records `put` ignores, because they are being deleted by ranges."""

    def list_keys(self) -> list[bytes]:
        return [*self._young_generation, *self._old_generation]

    def get(self, key: bytes) -> Stored | None:
        found = self._young_generation.get(key)
        if found is None:
            found = self._old_generation.pop(key, None)
            if found is None:
                return None
            self._young_generation[key] = found
        stored: Stored | None = _fields_of(found)
        return stored

    def put(self, key: bytes, stored: Stored) -> bytes | None:
        """Cache `stored`, unless it would take more than a sixteenth of the cache. Returns the body that was
        cached before, if it knows one."""
        body_bytes = len(stored[2])
        size_bytes = body_bytes + len(key) + ENTRY_OVERHEAD_BYTES
        if size_bytes > self._bytes_max >> 4 or (len(self.excluded) > 0 and key[3 : 3 + key[2]] in self.excluded):
            self.forget(key)
            return None
        young = self._young_generation
        before = young.get(key)
        if before is None:
            before = self._old_generation.pop(key, None)
        young[key] = _make_entry(stored[0], stored[1], stored[2])
        old_body = None if before is None else before.body
        self._bytes += size_bytes if old_body is None else body_bytes - len(old_body)
        while self._bytes > self._bytes_max:
            self._evict_one()
        return old_body

    def forget(self, key: bytes) -> None:
        before = self._young_generation.pop(key, None)
        if before is None:
            before = self._old_generation.pop(key, None)
        if before is not None:
            self._bytes -= len(before.body) + len(key) + ENTRY_OVERHEAD_BYTES

    def clear(self) -> None:
        self._young_generation = {}
        self._old_generation = {}
        self._bytes = 0

    def _evict_one(self) -> None:
        if not self._old_generation:
            self._old_generation, self._young_generation = self._young_generation, self._old_generation
        key, before = self._old_generation.popitem()
        self._bytes -= len(before.body) + len(key) + ENTRY_OVERHEAD_BYTES
