"""Turns the copies of one key that the nodes have archived into its versions. This module does no IO.

Each copy is merged into the key's record so far, as a replica would merge it. A version is a merge that changes what a
client reads. So the same write at another replica, a late hint and a repair add none. An expiry and a flush write no
record, and are derived from the times and from the ring.
"""

from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum, auto
from typing import Any, NamedTuple

from quorate.base.keyspace import bucket_epoch_of, bucket_of_storage_key
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Record, decode_record
from quorate.interface.backups.merged_records import StoredRecord, merged_records
from quorate.metadata.bucket_epochs import Author
from quorate.metadata.contents import ClusterMetadata
from quorate.values.collections.merge import synced
from quorate.values.expiry.fields import field_expiries
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_set import PageSet
from quorate.values.plain.results import get_result
from quorate.values.versions.algebra import resolve_last_write_wins
from quorate.values.versions.contexts import time_of
from quorate.values.versions.delete_causes import EVICTED, EVICTED_OVERWRITE, was_deleted_as_expired


class Change(StrEnum):
    WRITTEN = auto()
    DELETED = auto()
    EXPIRED = auto()
    """The key has expired, or some of its fields or siblings."""
    EVICTED = auto()
    FLUSHED = auto()
    """The whole bucket was flushed or deleted."""
    REPLACED = auto()
    """The whole bucket was loaded, restored or rolled back."""


class Version(NamedTuple):
    at_ms: int
    change: Change
    value: Any
    """What `describe` has returned."""
    expiry_ms: int
    by: Author | None = None
    """Who has flushed or replaced the bucket, if the ring has kept that."""


class _Copy(NamedTuple):
    written: int
    """The HLC time of the record's latest write."""
    storage_key: bytes
    body: bytes


class KeyVersions:
    """Follows one key of `bucket` through time. `metadata` is the ring at the start.

    `pages_of` takes a storage key. `describe` returns a comparable form of what a client reads, given its pages.
    """

    def __init__(
        self,
        bucket: bytes,
        metadata: ClusterMetadata,
        pages_of: Callable[[bytes], PageSet],
        describe: Callable[[GetResult, PageSet], Any],
    ) -> None:
        self._bucket = bucket
        self._metadata = metadata
        self._pages_of = pages_of
        self._describe = describe
        self._earlier_epochs = set(metadata.bucket_epochs.entry(bucket).kept()[1:])
        """The bucket's previous and staged epochs at the start. Their records from before it are unknown."""
        self.has_used_earlier_epoch = False
        self._copies: dict[bytes, _Copy] = {}
        """The merged record in each of the bucket's epochs, by its stored name."""
        self._found = get_result(None, 0, 0)
        self._value: Any = None
        self._now_ms = 0

    def add_second(
        self, second: int, records: Iterable[StoredRecord], metadata: ClusterMetadata | None
    ) -> Iterator[Version]:
        """Take the copies that the nodes have stored in the second before the mark `second`, and any new ring."""
        began_ms, live = 1000 * (second - 1), self._live_name
        copies = sorted(_Copy(time_of(decode_record(body)), key, body) for key, body in records)
        for copy in copies:
            if bucket_of_storage_key(copy.storage_key) == live:
                yield from self._add_copy(copy, began_ms)
        if metadata is not None and metadata.ring.version > self._metadata.ring.version:
            yield from self._follow_ring(metadata, began_ms)
        for copy in copies:
            if bucket_of_storage_key(copy.storage_key) != live:
                yield from self._add_copy(copy, began_ms)

    def expire_until(self, until_ms: int) -> Iterator[Version]:
        while due := [one for one in _expiries_in(self._found) if self._now_ms < one <= until_ms]:
            self._now_ms = min(due)
            if self._read_again():
                yield self._version(Change.EXPIRED)

    @property
    def _live_name(self) -> bytes:
        return self._metadata.bucket_epochs.live(self._bucket)

    def _add_copy(self, copy: _Copy, arrived_ms: int) -> Iterator[Version]:
        name = bucket_of_storage_key(copy.storage_key)
        known = self._copies.get(name)
        merged = copy if known is None else self._merge(known, copy)
        if name != self._live_name or merged == known:
            self._copies[name] = merged
            return
        is_later = known is None or merged.written > known.written  # A change of the TTL may keep the write's time.
        at_ms = merged.written >> LOGICAL_BITS if is_later else arrived_ms
        yield from self.expire_until(at_ms)
        is_first = not self._now_ms
        self._copies[name], self._now_ms = merged, max(self._now_ms, at_ms)
        if self._read_again() or (is_later and self._found.found) or (is_first and merged.written):
            yield self._version(Change.WRITTEN if self._found.found else _cause_of_absence(decode_record(merged.body)))

    def _merge(self, known: _Copy, copy: _Copy) -> _Copy:
        uses_consensus = self._metadata.read_table().properties(self._bucket).uses_consensus
        streams = [[(one.storage_key, one.body)] for one in (known, copy)]
        ((key, body),) = merged_records(streams, lambda _: uses_consensus, self._merge_records)
        return _Copy(time_of(decode_record(body)), key, body)

    def _merge_records(self, key: bytes, left: Record, right: Record) -> Record:
        try:
            return synced(self._pages_of(key), left, right)
        except PagesMissing:
            return max(left, right, key=time_of)

    def _follow_ring(self, metadata: ClusterMetadata, arrived_ms: int) -> Iterator[Version]:
        before, epochs = self._metadata, metadata.bucket_epochs
        if epochs.live(self._bucket) == self._live_name:
            self._metadata = metadata
            return
        undo = epochs.undo_of(self._bucket) if epochs.entry(self._bucket).undo > before.ring.version else None
        at_ms = undo.at_ms if undo is not None and undo.at_ms else arrived_ms
        yield from self.expire_until(at_ms)
        self._metadata, self._now_ms = metadata, max(self._now_ms, at_ms)
        self._copies = {name: copy for name, copy in self._copies.items() if not epochs.is_dropped(name)}
        self.has_used_earlier_epoch |= bucket_epoch_of(self._live_name) in self._earlier_epochs
        if self._read_again():
            yield self._version(Change.REPLACED if self._found.found else Change.FLUSHED, undo.by if undo else None)

    def _read_again(self) -> bool:
        """Read the key as a client would now, and return True if its value or expiry has changed."""
        before = self._value, _expiry_of(self._found)
        copy = self._copies.get(self._live_name)
        record = None if copy is None else decode_record(copy.body)
        if record is not None and self._metadata.read_table().properties(self._bucket).conflicts != "siblings":
            record = resolve_last_write_wins(record)
        found = self._found = get_result(record, 0, self._now_ms)
        self._value = self._describe(found, self._pages_of(copy.storage_key)) if copy and found.found else None
        return (self._value, _expiry_of(found)) != before

    def _version(self, change: Change, by: Author | None = None) -> Version:
        return Version(self._now_ms, change, self._value, _expiry_of(self._found), by)


def _expiries_in(found: GetResult) -> list[int]:
    if found.collection is None:
        return [one.expiry_ms for one in found.siblings]
    return [found.collection.expiry_ms, *field_expiries(found.collection.elements)]


def _expiry_of(found: GetResult) -> int:
    """The Unix time at which the whole key expires, or 0 for never."""
    expiries = _expiries_in(found) if found.collection is None else [found.collection.expiry_ms]
    return max(expiries, default=0) if all(expiries) else 0


def _cause_of_absence(record: Record) -> Change:
    if any(one.content_type in (EVICTED, EVICTED_OVERWRITE) for one in record.siblings):
        return Change.EVICTED
    return Change.EXPIRED if was_deleted_as_expired(record) else Change.DELETED
