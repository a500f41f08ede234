"""Collections as records, so that a command on one member need not decode all the others.

Decoding takes a third of a microsecond for each element: more than all else that a command does, from some dozen
elements on. Records with fewer are decoded each time, which costs less than remembering them, unless they name a tree
of pages.

Two generations, as in `record_cache`: what is used often comes back early in each of them.
"""

from __future__ import annotations

from typing import Final

from quorate.base.limits import MIB
from quorate.dynamo.versions.record import Record, decode_record
from quorate.node.pages.layout import is_paged

LARGE_BYTES: Final = 256
"""Of an encoded record."""
KEPT_BYTES_MAX: Final = 4 * MIB
"""Of all encoded records together, unless one alone has more. Decoded, they take about seven times as much."""

Version = tuple[bytes, Record]
"""A record, encoded and decoded."""
Versions = tuple[Version, ...]
"""The last two of one key. While it is being written, reads find the record before the write as well as the one after
it."""


class DecodedRecords:
    """Storage key → the records that were decoded last."""

    __slots__ = ("_bytes", "_old", "_young")

    def __init__(self) -> None:
        self._young: dict[bytes, Versions] = {}
        self._old: dict[bytes, Versions] = {}
        self._bytes = 0

    def decode(self, key: bytes, body: bytes) -> Record:
        """The record in `body`; raises `msgspec.DecodeError` if it is none."""
        if len(body) < LARGE_BYTES and key not in self._young:
            return decode_record(body)
        versions = self._young.get(key)
        if versions is None:
            versions = self._old.pop(key, ())
            if versions:
                self._young[key] = versions
        for version in versions:
            if version[0] == body:
                return version[1]
        record = decode_record(body)
        self.remember(key, body, record)
        return record

    def remember(self, key: bytes, body: bytes, record: Record) -> None:
        """`body` is `record` if it is decoded, and will be needed again."""
        if not record.elements or (len(body) < LARGE_BYTES and not is_paged(record)):
            return
        before = self._young.get(key)
        if before is None:
            before = self._old.pop(key, ())
        kept: Versions = ((body, record),)
        if before and len(before[-1][0]) + len(body) <= KEPT_BYTES_MAX:
            kept = (before[-1], kept[0])
        self._young[key] = kept
        for version in kept:
            self._bytes += len(version[0])
        for version in before:
            self._bytes -= len(version[0])
        while self._bytes > KEPT_BYTES_MAX and len(self._young) + len(self._old) > 1:
            self._drop_one(key)

    def _drop_one(self, spared: bytes) -> None:
        if not self._old:
            self._old, self._young = self._young, {}
            self._young[spared] = self._old.pop(spared)
        _, versions = self._old.popitem()
        for version in versions:
            self._bytes -= len(version[0])
