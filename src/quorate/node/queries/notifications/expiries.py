"""Announces keys when they expire. No write happens at that moment, so each expiry needs a timer.

While any node listens for expiries, every replica keeps a row on disk for each TTL, ordered by time. Writes maintain
the rows, and a scan of `replica.tombstones.due_keys` adds those of the keys that were already stored. Each period of
listening is a *run*, and the rows of earlier runs are deleted unread.

When a row is due, the key's first usable replica reads the key from a quorum, because that replica may have missed a
change of the TTL. If the key has just been written again, `replaced_expiries` knows whether it had expired.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, is_storage_key, prefix_end, split_storage_key
from quorate.base.limits import SCAN_CHUNK_RECORDS
from quorate.base.ports import Space
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.dynamo.versions.record import decode_record
from quorate.interface.notifications.protocol import Event
from quorate.net.waits import Wait, admission, run, together
from quorate.node.common.context import NodeContext
from quorate.node.common.expired_fields import drop_expired_fields, hides_expired_fields
from quorate.node.queries.notifications.replaced_expiries import ReplacedExpiries
from quorate.replica.streamer import RangeStreamer
from quorate.storage.commit_queue import no_waiter
from quorate.storage.envelope import unpack
from quorate.storage.scans import ScanSlice, first_rows
from quorate.storage.timer_rows import TimerRows
from quorate.values.expiry.fields import field_expiries
from quorate.values.plain.results import get_result
from quorate.values.versions.delete_causes import was_deleted_as_expired

ROW_KEY_PREFIX: Final = b"expiries "
"""The prefix of the expiry rows' keys. It is followed by the run's id, the expiry time and the storage key."""
_ROWS_END: Final = prefix_end(ROW_KEY_PREFIX)
CHECK_INTERVAL_MS: Final = 100
_RETRY_MS: Final = 1_000
_ARRIVAL_DELAY_MS_MAX: Final = 10_000
"""No expiry is announced for a record that arrives more than this long after it has expired."""
_FIRED_ROWS_MAX: Final = 100_000
"""The most rows that are remembered as already announced while the first scan runs."""
_ANNOUNCED_VERSIONS_MAX: Final = 4_096
_KEY_EXPIRES: Final = b"k"
_FIELD_EXPIRES: Final = b"f"
"""A row's value is `_KEY_EXPIRES` if the whole key expires, and `_FIELD_EXPIRES` if a field of a hash does. One
`_WAITED` follows for each time that the row has waited for a suspected replica."""
_WAITED: Final = b"."
_WAITS_MAX: Final = 10


def _expiries_in(found: GetResult) -> set[int]:
    return {value.expiry_ms for value in ([found.collection] if found.collection else found.siblings)} - {0}


class ExpiryTimers:
    """Stores a timer for each key or hash field with a TTL while any node listens, and announces each expiry."""

    def __init__(self, node: NodeContext, announce: Callable[[bytes, bytes, Iterable[Event]], None]) -> None:
        self._node, self._announce = node, announce
        self._ports, self._commits = node.ports, node.storage.commits
        self._run_prefix = b""
        """The key prefix of the expiry rows that belong to the current period of listening. Empty while no node
        listens.
        """
        self._timers = TimerRows(node.ports.engine, ROW_KEY_PREFIX)
        self._since_ms = 0
        """When the current period of listening began."""
        self._due_keys = node.storage.due_keys
        self._due_keys.on_scrubbed.append(self._begin_scan)
        self._streamer = RangeStreamer(node.parts)
        self._scan_since_ms = 0
        """The running scan adds the expiries after this time. 0 if none is running."""
        self._fired_rows: set[bytes] = set()
        """The expiry rows that became due before the initial scan reached their keys. The scan must not add them again.
        """
        self._removed_up_to = ROW_KEY_PREFIX
        """The key up to which the expiry rows from earlier periods of listening have been deleted."""
        self._replaced = ReplacedExpiries(node)
        self._announced_versions: OrderedDict[bytes, int] = OrderedDict()
        """The timestamps of the records that were last found expired, by storage key."""
        self._scan_task = node.ports.tasks.add("expiry-scan", self._scan_stored_keys)
        self._fire_task = node.ports.tasks.add("expiry-events", self._fire_due)
        node.storage.cold_reads.write_rows.append(lambda key: [(Space.DATA, key)] if self._run_prefix else [])
        node.peers.clocks.on_time_learned.append(self._restart)

    def _restart(self, correction_ms: int) -> None:
        if self._run_prefix:
            self.switch(False)
            self.switch(True)

    def switch(self, on: bool) -> None:
        """Start or stop keeping expiry timers."""
        if on == bool(self._run_prefix):
            return
        self._run_prefix = ROW_KEY_PREFIX + self._ports.rng.token_bytes(8) if on else b""
        self._timers = TimerRows(self._ports.engine, self._run_prefix or ROW_KEY_PREFIX)
        self._since_ms = self._ports.clock.wall_ms()
        self._timers.first_row = self._timers.row_of(self._since_ms, b"")
        self._commits.observe = self._on_writes if on else None
        self._scan_since_ms = 0
        self._fired_rows.clear()
        self._due_keys.end_walk()
        self._removed_up_to = ROW_KEY_PREFIX
        self._replaced = ReplacedExpiries(self._node)
        self._node.storage.tails.before_append = self._replaced.before_append if on else None
        self._announced_versions.clear()
        self._fire_task.wake(CHECK_INTERVAL_MS)
        self._begin_scan()

    def _begin_scan(self) -> None:
        if self._run_prefix:
            self._scan_since_ms = self._scan_since_ms or self._ports.clock.wall_ms()
            self._due_keys.begin_walk()
        self._scan_task.wake()

    def _add_row(self, due_ms: int, key: bytes, what: bytes) -> None:
        self._commits.put_meta(self._timers.add(due_ms, key), what)

    def _stored_expiry_times(self, key: bytes, stored: bytes | None, since_ms: int) -> dict[int, bytes]:
        try:
            return {} if stored is None else self._expiry_times(key, unpack(key, stored)[2], since_ms)
        except DamagedRecord:
            return {}

    def _expiry_times(self, key: bytes, body: bytes, since_ms: int) -> dict[int, bytes]:
        """Return the times after `since_ms` at which an encoded record's values or fields expire."""
        try:
            record = decode_record(body)
        except msgspec.DecodeError:
            return {}  # Repair will write the record again.
        found = get_result(record, 0, self._ports.clock.wall_ms())
        found = found if found.found else get_result(record, 0, since_ms)
        if not found.found and was_deleted_as_expired(record) and self._node.view.bucket_of(key).uses_consensus:
            # A busy replica may store a value and its tombstone in one batch, and so see only the tombstone.
            return {one.expiry_ms: _KEY_EXPIRES for one in record.siblings if one.expiry_ms > since_ms}
        elements = () if found.collection is None else found.collection.elements
        fields = {due_ms: _FIELD_EXPIRES for due_ms in field_expiries(elements) if due_ms > since_ms}
        return fields | dict.fromkeys(_expiries_in(found), _KEY_EXPIRES)

    def _on_writes(self, written: Mapping[bytes, bytes | None]) -> None:
        """Update the expiry rows of these records, in the batch that stores them. Keep a row that is already due,
        because its expiry has yet to be announced."""
        now_ms = self._ports.clock.wall_ms()
        since_ms = max(self._since_ms, now_ms - _ARRIVAL_DELAY_MS_MAX)
        written = {key: one for key, one in written.items() if is_storage_key(key, self._node.view.ring.partitions)}
        try:
            before = self._ports.engine.get_many(Space.DATA, list(written))
        except StorageError:
            before = [None] * len(written)
        for (key, stored), replaced in zip(written.items(), before, strict=True):
            old = self._stored_expiry_times(key, replaced, since_ms)
            new = self._stored_expiry_times(key, stored, since_ms)
            if replaced and stored and old and min(old) <= now_ms:
                self._replaced.before_store(key, replaced, stored)
            for due_ms in new.keys() - old:
                self._add_row(due_ms, key, new[due_ms])
            for due_ms in old.keys() - new:
                if due_ms > now_ms:
                    self._commits.put_meta(self._timers.row_of(due_ms, key), None)

    async def _scan_stored_keys(self) -> float | None:
        """Add the expiry rows of the next stored keys. Once all keys have theirs, delete some rows of earlier runs."""
        await admission(self._ports, self._node.load.background, 1)
        engine = self._ports.engine
        time = ScanSlice(engine)
        self._commits.flush()
        if self._scan_since_ms:
            await self._add_rows_for_listed_keys()
        elif rows := first_rows(engine, Space.META, self._removed_up_to, _ROWS_END, SCAN_CHUNK_RECORDS):
            others = [row for row, _ in rows if not (self._run_prefix and row.startswith(self._run_prefix))]
            self._removed_up_to = others[-1] if others else prefix_end(self._run_prefix)
            self._remove_rows(others)
        else:
            return None
        return _RETRY_MS if self._node.read_only_mode.reason else time.rest_ms()

    async def _add_rows_for_listed_keys(self) -> None:
        keys = self._due_keys.walk()
        if not keys:
            self._scan_since_ms = 0
            self._fired_rows.clear()
        async for chunk in self._streamer.read_keys(keys):
            for copy in chunk.copies if self._scan_since_ms else ():
                for due_ms, what in self._expiry_times(copy.key, copy.body, self._scan_since_ms).items():
                    if self._timers.row_of(due_ms, copy.key) not in self._fired_rows:
                        self._add_row(due_ms, copy.key, what)

    def _remove_rows(self, rows: Iterable[bytes]) -> None:
        for row in rows:
            self._commits.put_meta(row, None)
        self._commits.wait(False, no_waiter, None)

    async def _fire_due(self) -> float | None:
        if not self._run_prefix:
            return None
        self._commits.flush()  # Queued records may add rows that are due.
        now_ms = self._ports.clock.wall_ms()
        self._replaced.on_tick(self._timers.time_of(self._timers.first_row))
        due = self._timers.take(now_ms, SCAN_CHUNK_RECORDS)
        self._remove_rows(due)
        if self._scan_since_ms and len(self._fired_rows) < _FIRED_ROWS_MAX:
            self._fired_rows.update(due)
        await together([Wait(partial(self._announce_expiry, row, what, now_ms)) for row, what in due.items()])
        return 0 if due and not self._commits.failed else CHECK_INTERVAL_MS

    def _is_repeat(self, key: bytes, found: GetResult) -> bool:
        """Note an expiry, and return True if it is known. A replica that lags has rows for several TTLs of a key."""
        is_known = self._announced_versions.pop(key, None) == found.context.time
        self._announced_versions[key] = found.context.time
        if len(self._announced_versions) > _ANNOUNCED_VERSIONS_MAX:
            self._announced_versions.popitem(last=False)
        return is_known

    def _announce_expiry(self, row: bytes, what: bytes, now_ms: int, done: Callable[[None], None]) -> None:
        key = self._timers.key_of(row)
        due_ms = self._timers.time_of(row)
        node, (_, stored_bucket, name) = self._node, split_storage_key(key)
        bucket, replicas = bucket_name(stored_bucket), node.view.placement_of(key).read_replicas

        def on_result(found: GetResult | Failure) -> None:
            has_expired = self._replaced.has_expired.get((due_ms, key))
            if has_expired is not None and what.startswith(_KEY_EXPIRES):
                self._announce(bucket, name, [("x", b"expired")] if has_expired else ())
            elif isinstance(found, Failure) or min(_expiries_in(found), default=now_ms) < now_ms:
                # Try again later: the key cannot be read, or still looks live because its coordinator's clock is
                # behind.
                if self._run_prefix:
                    self._add_row(now_ms + (_RETRY_MS if isinstance(found, Failure) else CHECK_INTERVAL_MS), key, what)
            elif what.startswith(_FIELD_EXPIRES):
                self._announce(bucket, name, [("h", b"hexpired"), *[("g", b"del")] * (not found.found)])
                if hides_expired_fields(found) and found.collection is not None and found.collection.is_paged:
                    # Remove the expired fields: a large hash's record reveals its next expiry only once they are gone.
                    run(drop_expired_fields(node, key), lambda is_dropped: done(None))
                    return
            else:
                self._announce(bucket, name, () if found.found or self._is_repeat(key, found) else [("x", b"expired")])
            done(None)

        is_live = node.view.bucket_epochs.live(bucket) == stored_bucket
        own = self._ports.number
        if not is_live or node.peers.first_usable(replicas) != own:
            done(None)
        elif what.count(_WAITED) < _WAITS_MAX and any(map(node.peers.connected, replicas[: replicas.index(own)])):
            # A suspected replica may only be busy, and would then announce the expiry too.
            self._add_row(now_ms + _RETRY_MS, key, what + _WAITED)
            done(None)
        else:
            node.get(GetRequest(bucket, name), on_result)
