"""Merges the records of a backup into their replicas, one batch at a time.

A record goes to all replicas of its key, as in a repair. When W of them have it, the key is read back, because a later
write or delete may hide it. A key that was new to all replicas is not read back. A batch travels as one block for each
member (`block_writes`), except with large collections or several regions.

A merge into a bucket that may hold keys first reads each key's copies, and leaves out the records that must not be
combined with them (`interface.merged_backups`).

Before the first batch, every member switches to new actor ids, above those in the backup's vector clocks (`begin`,
`dynamo.versions.epochs`). The backed-up cluster had the same member numbers, and a shared actor would make two
different writes look like one.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from quorate.base.admission.limit import Limit
from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, bucket_name, canonical_name, slot_of_name, storage_key
from quorate.base.limits import (
    BLOCK_RECORDS_MAX,
    BYTES_PER_MS_MIN,
    EXCHANGE_RECORDS_PER_OPERATION,
    REQUEST_TIMEOUT_MAX_MS,
    RESTORE_BATCHES_MAX,
)
from quorate.base.ports import Cancellable
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.dynamo.ring.buckets import read_only_message
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.actor import FIRST_EPOCH_RANDOM_BITS, first_epoch
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.interface.calls.restores import HeldWrites, RestoredKeys, RestoreTarget
from quorate.interface.merged_backups import Source, holds_elements_expired_in, may_merge, outcome_of, outlives
from quorate.interface.store import Admin, RestoredRecord
from quorate.metadata.bucket_epochs import LOAD_CANCELLED_ERROR
from quorate.metadata.view import NodeView
from quorate.net.messages import Status
from quorate.net.waits import Wait, admission, pause, run, together
from quorate.node.common.component import Component, Reply
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.buckets.conversion import without_revived
from quorate.node.upkeep.restore.block_writes import BlockWrites
from quorate.replica.streamer import RangeStreamer, range_of
from quorate.replica.tombstones.stamps import time_of
from quorate.values.consensus.record_types import NO_BALLOT
from quorate.values.consensus.records import decode_consensus_record, encode_consensus_record, trace_in
from quorate.values.conversion_rules import converted_record, revives_elements
from quorate.values.expiry.key_epochs import has_live_value
from quorate.values.pages.layout import is_paged, paged_bytes
from quorate.values.pages.page_set import is_page
from quorate.values.versions.algebra import resolve_last_write_wins

WRITE_TIMEOUT_MS: Final = 5_000
JOB_TIMEOUT_MS: Final = 3_000
JOBS_MAX: Final = 16
READS_AT_ONCE: Final = 32
READ_ATTEMPTS_MAX: Final = 4
EPOCHS_AHEAD_MAX: Final = (366 * 86_400_000) << FIRST_EPOCH_RANDOM_BITS
"""An actor id encodes the time when it was created. A restore is refused if the backup has an actor id that is more
than a year ahead of this node's clock."""
_PLAIN_RECORD_FIRST_BYTE: Final = 0x93
"""The first byte of an encoded record that lacks the extra fields of a `conflicts=none` key."""
_ANSWER_STATUSES: Final = (Status.OK, Status.ABSENT, Status.NOT_READY, Status.DAMAGED)
"""The reply statuses that count as an answer from a replica. A replica with missing or damaged records counts too,
because the restore may be meant to refill it."""
_BUSY_FAILURE: Final = Failure(
    "overloaded", "this node is busy with other restore requests; try again later", retry_after_ms=100
)


class RestoreService(Component):
    """Prepares this node for a restore, and merges batches of a backup's records into their replicas. Implements
    the calls of `interface.calls.restores`."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._block_writes = BlockWrites(node)
        self._streamer = RangeStreamer(node.parts)
        self._cross_region = node.cross_region
        self._running_batches = 0
        self._job_timers: dict[str, Cancellable] = {}

    def begin(self, bucket: bytes, known_epoch: int, reply: Reply[RestoreTarget]) -> None:
        """Check that this node can take part in a restore, and report whether `bucket` is empty here."""
        if known_epoch > first_epoch(self._ports.clock.wall_ms(), 0) + EPOCHS_AHEAD_MAX:
            problem = (
                "this node's clock is more than a year behind that of the cluster that was backed up. Correct the clock"
            )
            reply(Failure("caller", problem))
        elif refusal := self._not_writable_failure():
            reply(refusal)
        else:
            self._storage.epochs.skip_epochs_past(known_epoch, lambda: run(self._report_emptiness(bucket), reply))

    def hold(self, bucket: bytes, duration_ms: int, reply: Reply[HeldWrites]) -> None:
        """Refuse clients' writes to `bucket` for `duration_ms`."""
        held = self._node.write_holds.hold(bucket, duration_ms)
        reply(HeldWrites(duration_ms) if held else _BUSY_FAILURE)

    def note_progress(self, backup_id: str, done: int, total: int | None) -> Admin | Failure:
        """Update the job of a restore. It ends when the updates stop, because its command may have been killed."""
        if backup_id in self._job_timers:
            self._job_timers[backup_id].cancel()
        elif len(self._job_timers) >= JOBS_MAX:
            return _BUSY_FAILURE
        self._job_timers[backup_id] = self._ports.scheduler.call_later(
            JOB_TIMEOUT_MS, partial(self._end_job, backup_id)
        )
        self._ports.tasks.jobs.update("restore", done, total, subject=backup_id)
        return Admin()

    def _end_job(self, backup_id: str) -> None:
        del self._job_timers[backup_id]
        self._ports.tasks.jobs.end("restore", backup_id)

    async def _report_emptiness(self, bucket: bytes) -> RestoreTarget | Failure:
        """Report whether this node's copy of `bucket`, or of all buckets, is empty. Tombstones count as content."""
        if refusal := self._not_writable_failure():
            return refusal
        if not await self._storage.tails.applied(bucket or ALL_BUCKETS):
            return self._describe_target(bucket, False)
        try:
            found = await (self._holds_bucket(bucket) if bucket else self._holds_anything())
        except StorageError as error:
            return Failure("unavailable", str(error))
        return self._describe_target(bucket, not found)

    def _describe_target(self, bucket: bytes, is_empty: bool) -> RestoreTarget:
        """Return the state of the cluster that `quorate restore` needs before it merges a backup, for example to skip
        buckets that are read-only or were replaced after the backup.
        """
        metadata = self._view.metadata
        table = metadata.bucket_epochs
        stamps = self._storage.stamps.stamps
        grace = self._node.grace
        trusted_ms = {b"": grace.trusted_ms(bucket)} if bucket else grace.trusted_by_bucket_ms()
        graces_ms = {name.hex(): max(one, self._ports.options.collect_quiet_ms) for name, one in trusted_ms.items()}
        return RestoreTarget(
            empty=is_empty,
            cluster_id=metadata.ring.cluster_id,
            grace_ms=min(graces_ms.values()),
            graces_ms=graces_ms,
            collected_ms=max([time_of(collected) for _, collected in stamps.values()], default=0),
            freed=table.complete_after,
            live={"": table.shared.live, **{name.hex(): entry.live for name, entry in table.buckets.items()}},
            read_only=[name.hex() for name, settings in metadata.buckets.buckets.items() if settings.read_only],
        )

    async def _holds_anything(self) -> bool:
        # While all buckets are loading, only the restore itself can have caused hints.
        if self._storage.hints.backlog_by_replica and not self._view.is_loading(ALL_BUCKETS):
            return True
        async for prefix in self._streamer.buckets():
            if self._view.bucket_epochs.is_live(prefix[3:]):
                return True
        return False

    async def _holds_bucket(self, bucket: bytes) -> bool:
        view = self._view
        prefixes = (storage_key(one, view.bucket_epochs.live(bucket), b"") for one in range(view.ring.partitions))
        async for chunk in self._streamer.records(map(range_of, prefixes)):
            if chunk.count:
                return True
        return False

    def restore_records(
        self, records: Sequence[RestoredRecord], reply: Reply[RestoredKeys], source: Source | None = None
    ) -> None:
        def done(result: RestoredKeys | Failure) -> None:
            self._running_batches -= 1
            reply(result)

        if refusal := self._not_writable_failure():
            reply(refusal)
        elif self._running_batches >= RESTORE_BATCHES_MAX:
            reply(_BUSY_FAILURE)
        else:
            self._running_batches += 1
            run(self._restore_batch(records, source), done)

    async def _restore_batch(self, records: Sequence[RestoredRecord], source: Source | None) -> RestoredKeys | Failure:
        if self._may_send_blocks():
            await self._load.transfers.step()
        else:
            await admission(self._ports, self._load.background, 1 + len(records) // EXCHANGE_RECORDS_PER_OPERATION)
        table = self._view.bucket_epochs
        named = dict.fromkeys([one for one, _, _ in records])
        buckets = {one: table.live(one) if one == bucket_name(one) else one for one in named}
        records = [(buckets[one], key, body) for one, key, body in records]
        if any(map(table.is_retired, buckets.values())):
            return Failure("caller", LOAD_CANCELLED_ERROR)
        if any(map(table.is_closed, buckets.values())):
            return Failure(
                "unavailable",
                "members or buckets are being changed; restore again when `quorate transfers` shows no change",
            )
        if read_only := [one for one in buckets.values() if self._view.bucket(one).read_only and table.is_live(one)]:
            return Failure("caller", read_only_message(bucket_name(read_only[0])))
        try:
            now_ms = self._ports.clock.wall_ms()
            writes = [_RestoredWrite(self._view, record, now_ms) for record in records if not is_page(record[2])]
            self._store_pages(records, writes)
        except StorageError as error:
            return Failure("unavailable", f"a large collection cannot be stored: {error}; restore again")
        except msgspec.DecodeError as error:
            return Failure("caller", f"a record of the backup cannot be read: {error}")
        sent = writes if source is None else await self._select_mergeable(writes, source, now_ms)
        if sent is None:
            return Failure(
                "unavailable", "the cluster's current keys cannot be read; see `quorate status`, and restore again"
            )
        if not await self._drop_revived(sent, now_ms):
            return Failure("unavailable", "the expired members of a large collection cannot be left out; restore again")
        return await self._send_and_count(writes, sent)

    async def _drop_revived(self, writes: list[_RestoredWrite], now_ms: int) -> bool:
        """Remove the expired collection elements that would reappear when a record is reduced to its latest sibling
        (`node.upkeep.buckets.conversion`). False if that fails."""
        for write in writes:
            if write.reviving_record is not None:
                record = await without_revived(self._storage.pages, write.key, write.reviving_record, now_ms)
                if record is None:
                    return False
                write.set_record(record)
        return True

    async def _send_and_count(self, writes: list[_RestoredWrite], sent: list[_RestoredWrite]) -> RestoredKeys | Failure:
        """Send the records in `sent` to their replicas. The reply counts the outcomes of all `writes`, including those
        that were not sent."""
        table = self._view.bucket_epochs
        if self._may_send_blocks() and len(sent) <= BLOCK_RECORDS_MAX and not any(write.is_paged for write in sent):
            stored = await self._store_in_blocks(sent)
        else:
            stored = await together(Wait(partial(run, self._store_on_replicas(write))) for write in sent)
        if all(stored):
            counted = await self._count_outcomes(writes)
            # Count the records that did not reach every replica. Only `bucket load` needs this count, so it covers only
            # contents that clients cannot see yet.
            missed = sum([write.is_missed and not table.is_live(write.name[0]) for write in writes])
            return counted if isinstance(counted, Failure) else replace(counted, missed=missed)
        problem = f"{stored.count(False)} of {len(stored)} records did not reach enough replicas"
        return Failure("unavailable", f"{problem}; see `quorate status`, and restore again")

    async def _select_mergeable(
        self, writes: list[_RestoredWrite], source: Source, now_ms: int
    ) -> list[_RestoredWrite] | None:
        """Read the replicas' copies of each key, and return the `writes` that may be merged with them. None if too few
        replicas answer, or a ring change has affected a key."""
        version = self._view.version
        found: list[_RestoredWrite] = []
        for first in range(0, len(writes), READS_AT_ONCE):
            await self._load.transfers.step()
            if not await self._storage.tails.applied(ALL_BUCKETS):
                return None
            chunk = writes[first : first + READS_AT_ONCE]
            replies = await together(
                self._ask_for_copies(one, self._view.version, one.placement.other_write_replicas) for one in chunk
            )
            for write, replied in zip(chunk, replies, strict=True):
                copies = self._decode_copies(write, replied)
                is_current = self._view.is_unchanged_since(version, write.key) and not self._view.is_retired(write.key)
                if copies is None or not is_current:
                    return None
                if not may_merge(write.record, source, copies, write.bucket.uses_consensus):
                    continue
                found.append(write)
                if not await self._keep_extended_elements(write, copies, self._view.version, now_ms):
                    return None
        return found

    async def _keep_extended_elements(
        self, write: _RestoredWrite, copies: list[Record], version: int, now_ms: int
    ) -> bool:
        """Keep the expired collection elements in `write` if a replica has extended their TTL. Returns False if that is
        unknown, because a replica did not answer."""
        record = write.reviving_record
        if record is None or not holds_elements_expired_in(record, copies, now_ms):
            return True
        others = [member for member in write.placement.all_replicas if member != self._ports.number]
        replies = await self._ask_for_copies(write, version, others)
        if any(outlives(copy, record, now_ms) for copy in self._decode_copies(write, replies) or copies):
            write.reviving_record = None
            return True
        return all(member in replies and replies[member].status in _ANSWER_STATUSES for member in others)

    def _ask_for_copies(self, write: _RestoredWrite, version: int, members: Sequence[int]) -> Wait[Any]:
        """Read the key's record directly from `members`. A normal get could delete the key as expired, although the
        backup has a longer TTL for it."""
        others = [member for member in members if self._peers.usable(member)]
        return self._streamer.fetch(others, write.key, version, _timeout_ms(len(write.body)))

    def _decode_copies(self, write: _RestoredWrite, replies: dict[int, Any]) -> list[Record] | None:
        """Decode the replicas' records of a key, including this node's. Returns None if the replicas that did not
        answer form a write quorum, since they could hold an acknowledged write that the others lack.
        """
        bodies: dict[int, bytes] = {
            member: one.body for member, one in replies.items() if one.status in _ANSWER_STATUSES
        }
        try:
            if write.placement.stores:
                stored = self._storage.records.read(write.key, remember=False)
                bodies[self._ports.number] = b"" if stored is None else stored[2]
        except DamagedRecord:
            bodies[self._ports.number] = b""
        except StorageError:
            return None
        if write.has_enough_replicas([member for member in write.placement.write_replicas if member not in bodies]):
            return None
        return [copy for copy in map(_decode_if_readable, dict.fromkeys(bodies.values())) if copy is not None]

    def _may_send_blocks(self) -> bool:
        return not self._view.region_of

    async def _store_in_blocks(self, writes: list[_RestoredWrite]) -> list[bool]:
        """Send the records to all their replicas. Returns one flag per record, in any order: True if the record has
        reached enough replicas."""
        groups: dict[tuple[BucketView, Placement], list[_RestoredWrite]] = {}
        for write in writes:
            groups.setdefault((write.bucket, write.placement), []).append(write)
        blocks: dict[int, list[tuple[bytes, bytes]]] = {}
        for (_, placement), group in groups.items():
            pairs = [(write.key, write.body) for write in group]
            for member in placement.write_replicas:
                blocks.setdefault(member, []).extend(pairs)
        found = await self._block_writes.write(blocks, _timeout_ms(sum([len(write.body) for write in writes])))
        not_new = {key for keys in found.values() for key in keys}
        stored: list[bool] = []
        for (_, placement), group in groups.items():
            stored += [group[0].has_enough_replicas(list(found))] * len(group)
            is_missed = not all(member in found for member in placement.write_replicas)
            for write in group:
                write.is_missed, write.is_new = is_missed, not is_missed and write.key not in not_new
        return stored

    def _store_pages(self, records: Sequence[RestoredRecord], writes: list[_RestoredWrite]) -> None:
        """Store the pages of large collections, and keep them until the replicas have fetched them.

        In a backup, pages come before the record that refers to them. Raises `StorageError`, `msgspec.DecodeError`.
        """
        pages = self._storage.pages
        for bucket, key, encoded in records:
            if is_page(encoded):
                partition = self._view.ring.partition_of_slot(slot_of_name(canonical_name(bucket, key)))
                pages.store_restored_page(storage_key(partition, bucket, key), encoded)
        for write in writes:
            if write.is_paged:
                pages.require(write.key, write.record)

    async def _count_outcomes(self, writes: list[_RestoredWrite]) -> RestoredKeys | Failure:
        """Read the restored keys back, and count how many have each `merged_backups.Outcome`."""
        now_ms = self._ports.clock.wall_ms
        began_ms = now_ms()
        live = {write for write in writes if has_live_value(write.record, began_ms)}
        unread = [write for write in writes if (write in live and not write.is_new) or self._may_miss_leader(write)]
        outcomes: Counter[str] = Counter(tombstones=len(writes) - len(live), restored=len(live.difference(unread)))
        failures = 0
        while unread:
            await self._load.transfers.step()
            chunk, unread = unread[:READS_AT_ONCE], unread[READS_AT_ONCE:]
            failure: Failure | None = None
            for write, found in zip(chunk, await together(map(self._read_back, chunk)), strict=True):
                if isinstance(found, Failure):
                    failure = found
                    unread.append(write)
                elif write in live:
                    outcomes[outcome_of(write.record, found, now_ms())] += 1
            failures = 0 if failure is None else failures + 1
            if failure is not None and failures >= READ_ATTEMPTS_MAX:
                return Failure("unavailable", f"restored keys cannot be read: {failure.message}; restore again")
            await pause(self._ports, failures * _BUSY_FAILURE.retry_after_ms)
        return replace(RestoredKeys(0), **outcomes)

    def _read_back(self, write: _RestoredWrite) -> Wait[GetResult | Failure]:
        properties = write.bucket.properties
        r = write.bucket.n if self._may_miss_leader(write) else max(properties.r, properties.n - properties.w + 1)
        # With a limit of its own, the get is not a client's, so a loading bucket serves it.
        return Wait(partial(self._node.get, GetRequest(*write.name, r=r), limit=Limit(self._ports.clock)))

    def _may_miss_leader(self, write: _RestoredWrite) -> bool:
        """True if a restored `conflicts=none` record missed a replica, which may be its group's leader. The leader must
        then confirm the record (`node.consistent.groups.path`)."""
        return write.is_missed and write.bucket.uses_consensus and self._view.bucket_epochs.is_live(write.name[0])

    async def _store_on_replicas(self, write: _RestoredWrite) -> bool:
        """Send the record to all its replicas. True if enough of them have stored it."""
        key, body, bucket, placement = write.key, write.body, write.bucket, write.placement
        others = [member for member in placement.other_write_replicas if self._peers.usable(member)]
        timeout_ms = _timeout_ms(len(body) + paged_bytes(write.record))
        sent = Wait[Any](partial(run, self._streamer.send(others, key, body, bucket, self._view.version, timeout_ms)))
        local: list[Wait[Any]] = [self._streamer.store_here(key, body, bucket)] if placement.stores else []
        *here, stored_by = await together([*local, sent])
        self._cross_region.send(key, body, bucket.flags, placement)
        members = [*stored_by, self._ports.number] if any(here) else stored_by
        write.is_missed = not all(member in members for member in placement.write_replicas)
        return write.has_enough_replicas(members)

    def _not_writable_failure(self) -> Failure | None:
        reason = self._read_only_mode.reason or ("" if self._view.serves else "it is starting")
        return Failure("unavailable", f"this node is not accepting writes: {reason}") if reason else None


def _decode_if_readable(body: bytes) -> Record | None:
    try:
        return decode_consensus_record(body) if body else None
    except msgspec.DecodeError:
        return None  # Treat an undecodable copy as absent. The next write to the key replaces it.


def _timeout_ms(size_bytes: int) -> int:
    return min(WRITE_TIMEOUT_MS + size_bytes // BYTES_PER_MS_MIN, REQUEST_TIMEOUT_MAX_MS)


class _RestoredWrite:
    """One record of a backup, adapted to its bucket in this cluster, with its replicas."""

    __slots__ = (
        "body",
        "bucket",
        "is_missed",
        "is_new",
        "is_paged",
        "key",
        "name",
        "placement",
        "record",
        "reviving_record",
    )

    def __init__(self, view: NodeView, restored: RestoredRecord, now_ms: int) -> None:
        """Raises `msgspec.DecodeError` if the record cannot be decoded."""
        name, key, body = restored
        record = decode_record(body)
        trace = trace_in(body)
        if body[0] != _PLAIN_RECORD_FIRST_BYTE and (decode_consensus_record(body).ballot != NO_BALLOT or trace):
            # Strip the Paxos ballot, which means nothing outside the cluster that issued it.
            body = encode_record(record)
        self.bucket: BucketView = view.bucket(name)
        self.reviving_record: Record | None = None
        """The record with all its siblings, if dropping all but the latest would make expired collection elements
        reappear, and otherwise None. Those elements must be removed before the record is sent.
        """
        bucket = self.bucket
        if len(record.siblings) > 1 and (bucket.last_write_wins or bucket.uses_consensus or bucket.converting):
            kept = converted_record(record, "siblings", now_ms)
            self.reviving_record = kept if revives_elements(kept, now_ms) else None
            body = encode_record(self._resolve_siblings(kept))
        elif trace and self.bucket.uses_consensus:
            body = encode_consensus_record(record, NO_BALLOT, trace=trace)
        partition = view.ring.partition_of_slot(slot_of_name(canonical_name(name, key)))
        self.placement: Placement = self.bucket.placements[partition]
        self.key = storage_key(partition, name, key)
        self.name = (name, key)
        self.body = body
        self.record = record if body is restored[2] else decode_record(body)
        self.is_paged = is_paged(record)
        self.is_missed = False
        """True if some replica has not confirmed the batch that held this record."""
        self.is_new = False
        """True if no replica held the key before. No newer write can then hide the record, so it is not read back."""

    def _resolve_siblings(self, record: Record) -> Record:
        return resolve_last_write_wins(record) if self.bucket.last_write_wins else record

    def set_record(self, record: Record) -> None:
        """Replace the record to restore by `record`, reduced to its winner in a last-write-wins bucket."""
        self.record = self._resolve_siblings(record)
        self.body = encode_record(self.record)
        self.is_paged = is_paged(self.record)

    def has_enough_replicas(self, members: Sequence[int]) -> bool:
        """True if `members` include a write quorum for this key. During a ring change, both the old and the new
        replicas need one. If there are fewer replicas than w, all of them are needed."""
        sides = self.placement.sides or (self.placement.write_replicas,)
        needed = self.bucket.needed(self.bucket.w, self.placement)
        return all(
            sum(number in members for number in side) >= min(w, len(side))
            for side, w in zip(sides, needed, strict=True)
        )
