"""Caches decoded collections, so that a command on one member need not decode all the others.

Decoding takes a third of a microsecond for each element. With a few dozen elements, that is most of a command's time.
Smaller records are cheaper to decode than to cache, unless they refer to a tree of pages.

The cache has a young and an old half. A hit moves a key to the young half, and evictions come from the old one.
"""

from typing import Final

from quorate.base.limits import MIB
from quorate.dynamo.versions.record import Record, decode_record
from quorate.values.pages.layout import is_paged

CACHED_RECORD_BYTES_MIN: Final = 256
"""The minimum encoded size of a record that is worth caching."""
KEPT_BYTES_MAX: Final = 4 * MIB
"""The limit on the encoded size of all cached records. A single record may exceed it. Decoded records take about 7
times as much memory."""

Version = tuple[bytes, Record]
"""A pair of a record's encoded bytes and its decoded form."""
CachedRecords = tuple[Version, ...]
"""The last two versions of one key. During a write, reads can find either the old or the new record."""


class DecodedRecords:
    """A size-limited cache of decoded records, by storage key."""

    def __init__(self) -> None:
        self._young_generation: dict[bytes, CachedRecords] = {}
        self._old_generation: dict[bytes, CachedRecords] = {}
        self._bytes = 0
        """The encoded size of all cached records."""

    def decode(self, key: bytes, body: bytes) -> Record:
        """Decode `body`, or return its cached record. Raises `msgspec.DecodeError` if it is malformed."""
        if len(body) < CACHED_RECORD_BYTES_MIN and key not in self._young_generation:
            return decode_record(body)
        versions = self._young_generation.get(key)
        if versions is None:
            versions = self._old_generation.pop(key, ())
            if versions:
                self._young_generation[key] = versions
        for version in versions:
            if version[0] == body:
                return version[1]
        record = decode_record(body)
        self.remember(key, body, record)
        return record

    def remember(self, key: bytes, body: bytes, record: Record) -> None:
        """Cache `record` as the decoded form of `body`, if it is large enough."""
        if not record.elements or (len(body) < CACHED_RECORD_BYTES_MIN and not is_paged(record)):
            return
        before = self._young_generation.get(key)
        if before is None:
            before = self._old_generation.pop(key, ())
        kept: CachedRecords = ((body, record),)
        if before and len(before[-1][0]) + len(body) <= KEPT_BYTES_MAX:
            kept = (before[-1], kept[0])
        self._young_generation[key] = kept
        for version in kept:
            self._bytes += len(version[0])
        for version in before:
            self._bytes -= len(version[0])
        while self._bytes > KEPT_BYTES_MAX and len(self._young_generation) + len(self._old_generation) > 1:
            self._evict_one(key)

    def _evict_one(self, spared: bytes) -> None:
        if not self._old_generation:
            self._old_generation, self._young_generation = self._young_generation, {}
            self._young_generation[spared] = self._old_generation.pop(spared)
        _, versions = self._old_generation.popitem()
        for version in versions:
            self._bytes -= len(version[0])
