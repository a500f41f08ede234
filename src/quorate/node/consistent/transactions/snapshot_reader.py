"""Reads one snapshot (`interface.snapshots`) from the members' *pinned* (frozen) stores, using the ring from when it
was taken.

All replicas of a key are asked, and a majority must answer. A member that fails once is not asked again.

If only a minority has accepted a transaction's commit, two reads could disagree on whether it committed. So the reader
caches the first copies that it gets of the key that holds the commit record, and judges all of the transaction's keys
by them. It also caches the copies of a large key that is read in parts.
"""

from functools import partial
from typing import Final

from quorate.base.errors import DamagedRecord
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, key_hash, prefix_end, split_storage_key, storage_key
from quorate.base.limits import MIB, SCAN_PARTITIONS_MAX
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import BucketView
from quorate.dynamo.versions.record_types import Record
from quorate.interface.snapshots import SNAPSHOT_ROWS_MAX, Entry, Place
from quorate.net.messages import Status
from quorate.node.common.context import NodeContext
from quorate.node.consistent.transactions.messages import SnapshotRead, SnapshotReply, SnapshotRows
from quorate.node.consistent.transactions.snapshot_pins import SnapshotPins
from quorate.storage.envelope import unpack
from quorate.values.collections.merge import synced
from quorate.values.consensus.records import (
    Merge,
    decode_peer_consensus_record,
    is_majority,
    latest,
    pending_in,
    pending_of,
)
from quorate.values.intent_types import Intent
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_set import PageSet, id_of, page_key, rows_in
from quorate.values.plain.results import get_result
from quorate.values.transactions.intents import has_commit_record, if_committed

_READ_TIMEOUT_MS: Final = 5_000
_DISPUTED_BYTES_MAX: Final = 64 * MIB
_CACHED_VERDICTS_MAX: Final = 10_000

KeyRanges = list[tuple[bytes, bytes]]
CopiesByKey = dict[bytes, list[bytes]]
"""Storage key → its encoded record from each pinned store that has one."""


class _SnapshotLost(Exception):
    """The snapshot can no longer be read. `failure` gives the reason."""

    def __init__(self, failure: Failure) -> None:
        self.failure = failure


class SnapshotReader:
    """Reads the keys of one open snapshot from a majority of their replicas. Implements
    `interface.snapshots.Snapshot`."""

    def __init__(
        self,
        node: NodeContext,
        pins: SnapshotPins,
        number: int,
        bucket: bytes,
        pinned: dict[int, SnapshotReply],
        now_ms: int,
    ) -> None:
        view = node.view
        self.bucket = bucket
        self.members = sorted(pinned)
        self._node = node
        self._pins = pins
        self._snapshot_id = number
        self._stored_bucket = view.bucket_epochs.live(bucket)
        self._bucket_views = {**view.named(), DEFAULTS: view.bucket(DEFAULTS)}
        self._partitions = view.ring.partitions
        self._now_ms = now_ms
        self._abstentions_by_member = {
            member: (set(one.abstains), set(one.abstains_elsewhere)) for member, one in pinned.items()
        }
        """For each member that still answers, the partitions in which it may lack writes: (in this bucket, in
        others)."""
        self._partitions_per_read = 1
        """How many partitions the next read covers. It doubles while replies are not truncated."""
        self._disputed_copies: CopiesByKey = {}
        self._disputed_bytes = 0
        self._committed_by_transaction: dict[int, bool] = {}
        self._last_read_key: tuple[bytes, bytes, list[bytes]] | None = None
        """The name, storage key and copies of the key that `entry` read last. Further parts of that key are read from
        the same copies."""

    def coverage_failure(self) -> Failure | None:
        """Return a failure if some partition lacks a majority of pinned replicas; otherwise None."""
        try:
            for partition in range(self._partitions):
                self._counting_replicas(partition, self._stored_bucket)
        except _SnapshotLost as lost:
            return lost.failure
        return None

    async def entries(self, start: Place) -> tuple[list[Entry], Place | None] | Failure:
        """Read the keys from `start` on. Returns some entries, and the position at which to continue."""
        first, stored = start[0], self._stored_bucket
        end = min(first + self._partitions_per_read, self._partitions)
        spans = [
            (storage_key(one, stored, start[1] if one == first else b""), prefix_end(storage_key(one, stored, b"")))
            for one in range(first, end)
        ]
        try:
            copies, last = await self._read_copies(spans)
            found = [await self._entry_from_copies(key, copies[key]) for key in sorted(copies)]
        except _SnapshotLost as lost:
            return lost.failure
        self._partitions_per_read = 1 if last else min(2 * self._partitions_per_read, SCAN_PARTITIONS_MAX)
        reached = (end, b"") if end < self._partitions else None
        if last:
            partition, _, key = split_storage_key(last)
            reached = partition, key + b"\0"
        return [entry for entry in found if entry.found.found], reached

    async def entry(self, key: bytes) -> Entry | Failure:
        """Read one key from the snapshot."""
        try:
            if self._last_read_key is None or self._last_read_key[0] != key:
                self._last_read_key = (key, *await self._read_copies_of_key(self._stored_bucket, key))
            return await self._entry_from_copies(*self._last_read_key[1:])
        except _SnapshotLost as lost:
            return lost.failure

    async def fetch_pages(self, missing: PagesMissing) -> Failure | None:
        pages = missing.pages
        partition, stored, _ = split_storage_key(pages.key)
        keys = {page_key(pages.key, page): page for page in sorted(missing.ids)[:SNAPSHOT_ROWS_MAX]}
        write_replicas = [
            one
            for one in self._view_of(stored).placements[partition].write_replicas
            if one in self._abstentions_by_member
        ]
        for member in sorted(write_replicas, key=lambda one: one != self._node.ports.number):
            replies = await self._read_from_members({member: [(key, key + b"\0") for key in keys]})
            rows = [row for reply in replies.values() for row in reply.rows if id_of(row[1]) == keys.get(row[0])]
            pages.fetched.update({keys[key]: rows_in(encoded) for key, encoded in rows})
            if rows:
                return None
        return Failure(
            "unavailable", "the replica that holds this collection is no longer part of the snapshot; try again"
        )

    async def _entry_from_copies(self, key: bytes, bodies: list[bytes]) -> Entry:
        pages = PageSet(key)
        while True:
            try:
                record = _latest_record(bodies, partial(synced, pages))
                intent = None if (pending := pending_of(record)) is None else pending.intent
                if record is not None and intent is not None and intent.write and await self._is_committed(intent):
                    record = if_committed(key, record, intent, pages)
            except PagesMissing as missing:
                if failure := await self.fetch_pages(missing):
                    raise _SnapshotLost(failure) from None
            else:
                partition, _, name = split_storage_key(key)
                return Entry(partition, name, get_result(record, key_hash(key), self._now_ms), pages)

    async def _is_committed(self, intent: Intent) -> bool:
        verdict = self._committed_by_transaction.get(intent.transaction)
        if verdict is None:
            _, bodies = await self._read_copies_of_key(*intent.primary)
            primary = _latest_record(bodies, lambda left, right: left)
            if len(self._committed_by_transaction) >= _CACHED_VERDICTS_MAX:
                self._committed_by_transaction.clear()
            verdict = self._committed_by_transaction[intent.transaction] = has_commit_record(
                pending_of(primary), intent.transaction
            )
        return verdict

    async def _read_copies_of_key(self, stored: bytes, name: bytes) -> tuple[bytes, list[bytes]]:
        key = storage_key(self._node.place(self._view_of(stored), stored, name)[0], stored, name)
        copies, _ = await self._read_copies([(key, key + b"\0")])
        return key, copies.get(key, [])

    async def _read_copies(self, spans: KeyRanges) -> tuple[CopiesByKey, bytes]:
        """Return the copies in these key ranges, and the last key read (empty unless a reply was truncated).

        Each range must lie within one partition.
        """
        voters = [partial(self._counting_replicas, *split_storage_key(start)[:2]) for start, _ in spans]
        asked: dict[int, KeyRanges] = {}
        for span, members in zip(spans, voters, strict=True):
            for member in members():
                asked.setdefault(member, []).append(span)
        replies = await self._read_from_members(asked)
        last = min([reply.rows[-1][0] for reply in replies.values() if reply.more and reply.rows], default=b"")
        copies: CopiesByKey = {}
        for member, reply in sorted(replies.items()):
            try:
                rows = [(key, unpack(key, stored)[2]) for key, stored in reply.rows if not last or key <= last]
            except DamagedRecord:
                self._abstentions_by_member.pop(member, None)
                continue
            for key, body in rows:
                copies.setdefault(key, []).append(body)
        for members in voters:
            members()  # Raises if failed members have left a partition without a majority.
        self._keep_disputed_commits(copies)
        within = [key for key in self._disputed_copies if any(start <= key < end for start, end in spans)]
        return copies | {key: self._disputed_copies[key] for key in within if not last or key <= last}, last

    def _keep_disputed_commits(self, copies: CopiesByKey) -> None:
        """Cache the copies of each key that has a commit record and on which the replicas disagree."""
        for key, bodies in copies.items():
            if key in self._disputed_copies or not any(
                (pending := pending_in(one)) and pending.commit_records for one in bodies
            ):
                continue
            if bodies.count(bodies[0]) < len(self._counting_replicas(*split_storage_key(key)[:2])):
                self._disputed_copies[key] = bodies
                self._disputed_bytes += len(key) + sum(map(len, bodies))
        if self._disputed_bytes > _DISPUTED_BYTES_MAX:
            raise _SnapshotLost(
                Failure("unavailable", "too many transactions were unfinished at the time of the snapshot; try again")
            )

    async def _read_from_members(self, asked: dict[int, KeyRanges]) -> dict[int, SnapshotRows]:
        reads = {
            member: partial(SnapshotRead, snapshot=self._snapshot_id, spans=spans) for member, spans in asked.items()
        }
        answers = await self._pins.ask(reads, _READ_TIMEOUT_MS)
        for member in asked:
            if member not in answers or answers[member].status != Status.OK:
                self._abstentions_by_member.pop(member, None)
        return {member: reply for member, reply in answers.items() if member in self._abstentions_by_member}

    def _view_of(self, stored: bytes) -> BucketView:
        return self._bucket_views.get(bucket_name(stored)) or self._bucket_views[DEFAULTS]

    def _counting_replicas(self, partition: int, stored: bytes) -> list[int]:
        """Return the replicas whose pinned copies of a partition count. Raises `_SnapshotLost` if they are not a
        majority."""
        placement, which = self._view_of(stored).placements[partition], int(stored != self._stored_bucket)
        found = [
            one
            for one in placement.write_replicas
            if one in self._abstentions_by_member and partition not in self._abstentions_by_member[one][which]
        ]
        if not is_majority(placement.sides or (placement.write_replicas,), found):
            missing = [member for member in placement.write_replicas if member not in found]
            text = f"too few replicas of partition {partition} answer"
            raise _SnapshotLost(self._node.peers.failure("unavailable", text, missing))
        return found


def _latest_record(bodies: list[bytes], merge: Merge) -> Record | None:
    return latest(list(map(decode_peer_consensus_record, dict.fromkeys(bodies))), merge) if bodies else None
