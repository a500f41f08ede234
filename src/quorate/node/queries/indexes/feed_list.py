"""This replica's list for a change feed: an index of keys by the sequence number of their last change. Its rows are:

    "e"  stored bucket  number     → the entry
    "t"  storage key               → the entry's number, a hash of the record, and the timer
    "x"  Unix time  storage key    → a *timer*: at that time the value expires, or a removed record's entry is deleted
    "h"                            → the last number, and the number at which each recent run of the node ended
    "r"                            → the run that wrote this row, and `FeedRetention.complete_since_ms`

A key has one entry, so the list grows with the bucket and not with its writes. After a record is removed, its entry
stays for as long as tombstones are kept (`grace`). Otherwise readers could miss a delete whose tombstone arrived late
and was removed soon after. Slow readers make it stay longer (`feed_retention`).

A key's previous entry is also listed until the write that has replaced it is synced. Otherwise a cursor could pass its
number, and a power cut could then move the key back behind the cursor.
"""

from collections.abc import Callable
from heapq import merge
from typing import Final, NamedTuple

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.base.errors import StorageError
from quorate.base.keyspace import BATCH_KEY_PREFIX, prefix_end, split_storage_key
from quorate.base.limits import MIB
from quorate.base.node_ports import Ports
from quorate.base.ports import Space, WriteOperation
from quorate.dynamo.versions.record import Record, encode_record
from quorate.interface.feeds import FeedEntry, FeedList, Position
from quorate.node.queries.indexes.builds import IndexBuild, new_build_number
from quorate.node.queries.indexes.feed_retention import FeedRetention
from quorate.storage.documents import add_checksum, load_if_intact
from quorate.storage.scans import ScanSlice
from quorate.storage.timer_rows import TimerRows
from quorate.storage.unsynced_keys import PendingSync, UnsyncedKeys
from quorate.values.expiry.key_epochs import has_expired, holds_values
from quorate.values.indexes.declarations import Index
from quorate.values.plain.results import get_result
from quorate.values.versions.delete_causes import was_deleted_as_expired

RESUMABLE_RUNS_MAX: Final = 8
"""A feed can resume cursors from this many earlier runs of the node. An older cursor reads the list from the start."""
LISTED_BYTES_MAX: Final = MIB
_REMOVED_CONTENT: Final = 0
_UNKNOWN_TIME_MS: Final = 0
"""An entry with this time does not advance `Cursor.complete_ms`."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_entry: Final = msgspec.msgpack.Decoder(FeedEntry).decode


class _KeyRow(NamedTuple):
    """The state of one key when the feed last listed it."""

    number: int = 0
    """The sequence number of the key's last change."""
    content: int = _REMOVED_CONTENT
    """A hash of the key's record, or `_REMOVED_CONTENT` if it has none."""
    due_ms: int = 0
    expired: bool = False


_decode_row: Final = msgspec.msgpack.Decoder(_KeyRow).decode


def _encode_number(number: int) -> bytes:
    return number.to_bytes(8, "big")


class Feed(IndexBuild):
    """This node's copy of one change feed. The constructor and all methods may raise `StorageError`."""

    def __init__(
        self,
        ports: Ports,
        grace_ms: Callable[[], int],
        bucket: bytes,
        index: Index,
        number: bytes,
        position: bytes = b"",
    ) -> None:
        super().__init__(bucket, index, number, position)
        self._ports = ports
        self._grace_ms = grace_ms
        head = load_if_intact(ports.engine, self.prefix + b"h")
        if head is None and position:  # The last sequence number is lost, so rebuild the list from scratch.
            super().__init__(bucket, index, new_build_number(ports, index))
        ends: list[tuple[int, int]] = [] if head is None else msgspec.msgpack.decode(head, type=list[tuple[int, int]])
        self._last_number_by_run = dict(ends[-RESUMABLE_RUNS_MAX:])
        self._run_id = int.from_bytes(new_build_number(ports, index), "big")
        self._last_number = ends[-1][1] if ends else 0
        self.timers = TimerRows(ports.engine, self.prefix + b"x")
        self.watchers: dict[int, Callable[[], None]] = {}
        """For each member that has read the list since it last grew, the callback that notifies that member."""
        self.retention = FeedRetention(ports.clock, grace_ms, self._load_complete_since_ms(ends[-1][0] if ends else 0))
        ports.engine.write([self._head_row_write(), self.retention_row_write()])

    def _load_complete_since_ms(self, last_run: int) -> int:
        raw = load_if_intact(self._ports.engine, self.prefix + b"r")
        if raw is not None:
            run, time_ms = msgspec.msgpack.decode(raw, type=tuple[int, int])
            if run == last_run:  # Quorate 0.13 deletes entries without updating the row.
                return time_ms
        return self._ports.clock.wall_ms()

    def retention_row_write(self) -> WriteOperation:
        return Space.META, self.prefix + b"r", add_checksum(_encode((self._run_id, self.retention.complete_since_ms)))

    def _head_row_write(self) -> WriteOperation:
        return (
            Space.META,
            self.prefix + b"h",
            add_checksum(_encode([*self._last_number_by_run.items(), (self._run_id, self._last_number)])),
        )

    def changes(self, key: bytes, record: Record | None, pending: PendingSync | None) -> list[WriteOperation]:
        """The writes that bring the rows of `key` up to date with `record` and the current time. `pending` is the sync
        that the record waits for."""
        _, bucket, name = split_storage_key(key)
        if name.startswith(BATCH_KEY_PREFIX):
            return []
        now_ms, raw = self._ports.clock.wall_ms(), load_if_intact(self._ports.engine, self.row_of(key))
        old = _KeyRow() if raw is None else _decode_row(raw)
        # Hash the record without its Paxos and transaction state, which can change while the value stays the same.
        content = _REMOVED_CONTENT if record is None else xxh3_64_intdigest(encode_record(record)) or 1
        is_due = 0 < old.due_ms <= now_ms
        if content == old.content and not is_due:
            return []
        entries = self.entries_prefix(bucket)
        batch: list[WriteOperation] = [(Space.META, self.timers.row_of(old.due_ms, key), None)] if old.due_ms else []
        if record is None and old.content == _REMOVED_CONTENT and self._release_entry(entries, old.number):
            return [
                *batch,
                self.retention_row_write(),
                (Space.META, entries + _encode_number(old.number), None),
                (Space.META, self.row_of(key), None),
            ]
        if record is None:
            new = _KeyRow(old.number, _REMOVED_CONTENT, now_ms + self._grace_ms())
        elif old.expired and was_deleted_as_expired(record) and not holds_values(record):
            new = _KeyRow(old.number, content, 0, True)  # The key's entry has already reported this expiry.
        else:
            found = get_result(record, 0, now_ms)
            values = found.siblings if found.collection is None else [found.collection]
            due_ms = min([value.expiry_ms for value in values if value.expiry_ms > now_ms], default=0)
            self._last_number += 1
            while self.watchers:
                self._ports.scheduler.call_soon(self.watchers.popitem()[1])
            is_expired = old.expired or (is_due and bool(old.content)) or was_deleted_as_expired(record)
            new = _KeyRow(
                self._last_number, content, due_ms, not values and (is_expired or has_expired(record, now_ms))
            )
            entry = _encode(FeedEntry(new.number, now_ms, name, new.expired))
            batch += [(Space.META, entries + _encode_number(old.number), None)] if old.number else []
            if old.number and pending is not None:
                previous = FeedEntry(old.number, _UNKNOWN_TIME_MS, name, False)
                pending.removed_entries.append((entries + _encode_number(old.number), _encode(previous)))
            batch += [(Space.META, entries + _encode_number(new.number), entry), self._head_row_write()]
        if new.due_ms:
            batch.append((Space.META, self.timers.add(new.due_ms, key), b"\0"))
        return [*batch, (Space.META, self.row_of(key), add_checksum(_encode(new)))]

    def _release_entry(self, entries: bytes, number: int) -> bool:
        """True if the entry of a removed record can be deleted now."""
        raw = self._ports.engine.get(Space.META, entries + _encode_number(number))
        try:
            return raw is None or self.retention.release(_decode_entry(raw).time_ms)
        except msgspec.DecodeError:
            self.retention.forget_before(self._ports.clock.wall_ms())
            return True

    def list_entries(self, bucket: bytes, after: Position, limit: int, unsynced: UnsyncedKeys) -> FeedList:
        """Return up to `limit` entries of `bucket` that follow `after`. The caller must first flush the queued
        writes."""
        start = min(
            after.number, self._last_number if after.run == self._run_id else self._last_number_by_run.get(after.run, 0)
        )
        prefix = self.entries_prefix(bucket)
        entries: list[FeedEntry] = []
        size_bytes, time = 0, ScanSlice(self._ports.engine)
        begin, end = prefix + _encode_number(start + 1), prefix_end(prefix)
        replaced = sorted(unsynced.removed_entries(begin, end))
        for _, raw in merge(self._ports.engine.scan(Space.META, begin, end), replaced) if limit else ():
            if len(entries) >= limit or size_bytes >= LISTED_BYTES_MAX or time.ends_before_row():
                return FeedList(entries, Position(self._run_id, entries[-1].number), True)
            size_bytes += len(raw)
            try:
                entries.append(_decode_entry(raw))
            except msgspec.DecodeError as error:
                raise StorageError(f"an entry of a change feed cannot be read: {error}") from error
        return FeedList(entries, Position(self._run_id, self._last_number), False)
