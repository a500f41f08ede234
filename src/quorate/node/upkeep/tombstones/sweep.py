"""The sweep: a background pass over all records of this node, repeated for as long as it runs.

- It verifies each record's checksum on the disk. Anti-entropy then restores a damaged one.
- On a key's first replica, it proposes records with *dead* (deleted or expired) siblings to the `TombstoneCollector`,
  which removes them. In a last-write-wins bucket, it also drops the siblings that remain from an earlier setting of
  `conflicts`.
- It hands over *strays*, the records of keys that this node no longer replicates, and then removes them.

After a change of the ring, strays and siblings are handled immediately, without waiting for the next pass.

The pauses between chunks shrink as the store grows, so that a pass takes at most half of its interval. A pass begins at
a random partition, in case the node restarts often. Neither a bad record nor a failed pass prevents the next pass.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import storage_key
from quorate.base.limits import (
    COLLECT_BATCH_ENTRIES,
    COLLECT_TIMEOUT_MS,
    SCAN_CHUNK_BYTES,
    SCAN_RECORDS_PER_OPERATION,
    SWEEP_CHUNK_RECORDS,
    SWEEP_INTERVAL_MIN_MS,
    SWEEP_PAUSE_MS,
    SWEEP_RECORDS_PER_S,
)
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.net.messages import Status
from quorate.net.waits import admission, run
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.tombstones.collector import TombstoneCollector
from quorate.node.upkeep.tombstones.rules import collectable, collected
from quorate.node.upkeep.tombstones.waiting_proofs import Batch, Entry
from quorate.replica.streamer import Chunk, Copy, Pace, Range, RangeStreamer, partition_range, range_of
from quorate.storage.commit_queue import no_waiter
from quorate.values.registers.register_types import NO_BALLOT
from quorate.values.registers.registers import decode_register, pending_in
from quorate.values.versions.algebra import resolve_last_write_wins

log = logging.getLogger(__name__)

CLEAR_INTERVAL_MS = 2_000.0
"""The time between two attempts to hand over strays."""


class Sweep(Component):
    def __init__(self, node: NodeContext, collector: TombstoneCollector) -> None:
        super().__init__(node)
        self._streamer = RangeStreamer(node.parts)
        self._collector = collector
        self._batches = {False: Batch(False), True: Batch(True)}
        """The two batches being filled for the collector: under True the records that are entirely dead, and under
        False those that are partly dead."""
        self._full: list[Batch] = []
        self._strays_left = 0
        """The number of partitions that held strays when the last round of handing over began."""
        self._only_withheld: set[int] = set()
        """On a node that was removed by force: the partitions with nothing left to hand over. Their remaining records
        may hold part of a transaction, and must stay here (`replica.registers.withheld`)."""
        self._unfinished: set[int] = set()
        """The partitions in which the current scan has found strays."""
        self._one_kept = self._keeping_one()
        self.passes = 0
        self.pass_ended_ms = 0
        """When the last pass ended, in Unix milliseconds; 0 before the first."""
        self.records = 0
        """The number of records that the current pass has read."""
        self.records_of_last_pass = 0
        self._size_bytes = 0
        self.on_pass: Callable[[int], None] = lambda size_bytes: None
        """Called after each pass with the size of all keys and records."""
        tasks, first_ms = self._ports.tasks, self.interval_ms() * (0.1 + 0.9 * self._ports.rng.random())
        self._sweep_task = tasks.add("sweep", self._sweep, first_ms, self._progress)
        self._stray_task = tasks.add(
            "stray-handover", self._clear_out, CLEAR_INTERVAL_MS, lambda: f"partitions left: {self._strays_left:,}"
        )

    def _progress(self) -> str:
        return f"passes: {self.passes:,}, records read: {self.records:,}"

    def report(self) -> dict[str, Any]:
        """The part of `status` that describes the sweep."""
        return {
            "passes": self.passes,
            "last_pass_unix_ms": self.pass_ended_ms,
            "records_of_last_pass": self.records_of_last_pass,
            "records_of_this_pass": self.records,
            "batches_waiting": len(self._collector.waiting),
            "records_waiting": self._collector.waiting.records,
            "backlog": self._collector.backlog(),
            "waits_for": self._peers.names(self._collector.waits_for()),
        }

    def interval_ms(self) -> float:
        """The time from the beginning of one pass to that of the next."""
        options = self._ports.options
        gentle_ms = min(options.collect_quiet_ms, 1000 * self.records_of_last_pass / SWEEP_RECORDS_PER_S)
        return options.sweep_interval_ms or max(SWEEP_INTERVAL_MIN_MS, options.grace_ms // 8, gentle_ms)

    async def _sweep(self) -> float:
        begun_ms = self._ports.clock.monotonic_ms()
        if not self._read_only_mode.broken:
            await self.sweep_once()
        elapsed_ms = self._ports.clock.monotonic_ms() - begun_ms
        return max(SWEEP_PAUSE_MS, self.interval_ms() - elapsed_ms)

    async def sweep_once(self) -> None:
        """Run one pass over all records. A disk failure is logged, and ends it early."""
        partitions = self._view.ring.partitions
        first = self._ports.rng.below(partitions)
        self.records = self._size_bytes = 0

        async def pace(chunk: Chunk) -> None:
            self.records += chunk.count
            self._size_bytes += chunk.size_bytes
            reached = int.from_bytes(chunk.copies[0].key[:2], "big") if chunk.copies else first - 1
            expected = max(self.records_of_last_pass, self.records * partitions / ((reached - first) % partitions + 1))
            record_ms = min(SWEEP_PAUSE_MS / SWEEP_CHUNK_RECORDS, self.interval_ms() / 2 / max(1, expected))
            # Charge the rate limiter only one operation per chunk. The pause already limits the pass, and a higher
            # charge could make it fall behind the clients' deletes.
            await self._streamer.rest(min(chunk.count, 1), chunk.count * record_ms)

        try:
            await self._walk(partition_range(first, partitions), pace)
            await self._walk(partition_range(0, first), pace)
        except StorageError as error:
            self._sweep_task.record_error(error, "cannot read all stored records")
            return
        for whole in (False, True):
            self._close_batch(whole)
        await self._propose()
        self.passes += 1
        self.pass_ended_ms = self._ports.clock.wall_ms()
        self.records_of_last_pass = self.records
        self._collector.on_pass_ended()
        self.on_pass(self._size_bytes)

    async def _walk(self, keys: Range, pace: Pace | None = None) -> int:
        """Sweep the records in a range, and return their number. Raises `StorageError`."""
        count = 0
        async for chunk in self._streamer.records([keys], pace):
            count += chunk.count
            strays = self._look_at(chunk)
            await self._propose()
            await self._hand_over(strays)
        return count

    async def _propose(self) -> None:
        while self._full and not self._streamer.stopped:
            await self._collector.propose(self._full.pop(0))

    def _look_at(self, chunk: Chunk) -> list[Entry]:
        """Add the dead records of a chunk to the batches, and return its strays. Raises `StorageError`."""
        for key in filter(self._drops, chunk.damaged):
            # This node no longer replicates the key, so anti-entropy would never repair the damaged record.
            self._storage.records.remove_damaged(key)
        horizon_ms = self._collector.horizon_ms()
        dead: list[tuple[Copy, Record]] = []
        strays: list[Entry] = []
        for copy in chunk.copies:
            try:
                bucket = self._view.bucket_of(copy.key)
                placement = bucket.placement_of(copy.key)
                if not placement.stores:
                    if self._note_stray(copy.key):
                        strays.append((copy.key, copy.digest))
                elif bucket.serialised and pending_in(copy.body) is not None:
                    self._storage.registers.note_pending(copy.key, copy.body)
                elif placement.all_replicas[0] == self._ports.number and self._view.ring.transition is None:
                    record = decode_record(copy.body)
                    if self._is_over(copy.key, bucket, record, horizon_ms):
                        dead.append((copy, record))
            except (msgspec.DecodeError, IndexError):
                self._ports.count("records_unreadable")
                log.error("a stored record is whole and cannot be read (key %r)", copy.key)
        if dead:
            self._add_to_batches(dead, horizon_ms)
        return strays

    def _add_to_batches(self, dead: list[tuple[Copy, Record]], horizon_ms: int) -> None:
        """Add dead records to the batches for the collector. Skip those that an earlier pass has proposed and that
        still await removal."""
        waiting = self._collector.waiting_between(dead[0][0].key, dead[-1][0].key)
        overdue_ms = horizon_ms - int(2 * (self.interval_ms() + self._ports.options.collect_quiet_ms))
        for copy, record in dead:
            if copy.digest in waiting:
                continue
            batch = self._batches[collected(record, horizon_ms) is None]
            batch.entries.append((copy.key, copy.digest))
            batch.horizon_ms = max(batch.horizon_ms, horizon_ms)
            batch.size_bytes += len(copy.body)
            batch.overdue += collectable(record, overdue_ms)
            if len(batch.entries) >= COLLECT_BATCH_ENTRIES or batch.size_bytes >= SCAN_CHUNK_BYTES:
                self._close_batch(batch.whole)

    def _close_batch(self, whole: bool) -> None:
        if self._batches[whole].entries:
            self._full.append(self._batches[whole])
            self._batches[whole] = Batch(whole)

    def _note_stray(self, key: bytes) -> bool:
        """Record that this node holds a key that it does not replicate. True if it may be handed over now."""
        if self._storage.withheld.holds(key):
            self._storage.withheld.note(key)
            return False
        self._unfinished.add(key[0] << 8 | key[1])
        return self._drops(key)

    def _is_over(self, key: bytes, bucket: BucketView, record: Record, horizon_ms: int) -> bool:
        """True if the record has something dead for the collector to remove. If it has siblings that lose under
        last-write-wins, this instead writes the record back without them, and returns False."""
        if bucket.last_write_wins and (last := resolve_last_write_wins(record, True)) is not record:
            self._storage.records.merge(key, encode_record(last), True, bucket.synced, no_waiter, None)
            return False
        if bucket.serialised:  # A conflicts=none record is removed only as a whole.
            return collected(record, horizon_ms) is None
        return collectable(record, horizon_ms)

    def _drops(self, key: bytes) -> bool:
        """True if this node may remove its record of `key`: it is not a replica, and no ring change is running."""
        view = self._view
        if not view.serves or view.ring.transition is not None or key[0] << 8 | key[1] in self._bootstrap.held_back:
            return False
        try:
            stays = self._storage.lone_spans.holds(key) or self._storage.withheld.holds(key)
            return not self._view.placement_of(key).stores and not stays
        except IndexError:
            return False

    # --- buckets that keep only the last write from now on ---

    def _keeping_one(self) -> list[bytes]:
        """The last-write-wins buckets. `DEFAULTS` stands for all buckets without a setting of their own."""
        found = self._view.metadata.buckets.all_properties()
        return [bucket for bucket, properties in found.items() if properties.conflicts == "lww"]

    async def _drop_siblings(self, buckets: list[bytes]) -> None:
        """Sweep these buckets now, without waiting for the next pass."""
        for partition in range(self._view.ring.partitions):
            for bucket in buckets if not self._read_only_mode.broken else []:
                start = storage_key(partition, bucket, b"") if bucket != DEFAULTS else partition.to_bytes(2, "big")
                try:
                    await self._walk(range_of(start))
                except StorageError as error:
                    log.error("siblings in partition %d could not be looked for: %s", partition, error)

    # --- what this node keeps no more ---

    def on_ring(self) -> None:
        """Call this with each new ring. Unless partitions are still moving, it hands over strays, and drops the extra
        siblings in buckets that have just become last-write-wins."""
        if self._view.ring.transition is not None:
            return
        before, self._one_kept = self._one_kept, self._keeping_one()
        changed = [bucket for bucket in self._one_kept if bucket not in before]
        if changed:
            run(self._drop_siblings(changed))
        self._stray_task.wake()

    async def _clear_out(self) -> float | None:
        """Hand over strays. Rounds repeat until none is left, or another ring change begins."""
        if self._view.ring.transition is not None:
            return None
        left = self.kept_no_more()
        if left and not self._strays_left:
            log.info("handing over records of %d partitions that this node no longer replicates", len(left))
        self._strays_left = len(left)
        if not left and not self._expects_withheld():
            return None
        read = 0
        for partition in left:
            if self._read_only_mode.broken or self._view.ring.transition is not None:
                break
            replicas = [strays.all_replicas for strays in self._strays_of(partition)]
            if not all(self._are_enough(sum(map(self._peers.usable, those)), those) for those in replicas):
                continue
            try:
                read += await self._clear_partition(partition)
            except StorageError as error:
                self._stray_task.record_error(error, f"partition {partition}")
        # Pause in proportion to the records read. Otherwise, if a replica keeps refusing them, rereading large
        # partitions would use a whole core.
        rest_ms = 1000 * read / SWEEP_RECORDS_PER_S if read and self.kept_no_more() else 0
        return max(CLEAR_INTERVAL_MS, min(rest_ms, SWEEP_INTERVAL_MIN_MS))

    async def _clear_partition(self, partition: int) -> int:
        """Hand over the strays of a partition, and return how many records were read. Raises `StorageError`."""
        withholds = self._storage.withheld.given_up and not self._view.is_member
        self._unfinished.discard(partition)
        read = await self._walk(partition_range(partition, partition + 1))
        if withholds and partition not in self._unfinished:
            self._only_withheld.add(partition)
        return read

    def _expects_withheld(self) -> bool:
        """True if this node was removed by force and still has hints. A hint that may hold part of a transaction is not
        sent, but becomes a local record, so more strays may appear (`replica.registers.withheld`)."""
        return self._storage.withheld.given_up and bool(self._storage.hints.by_replica)

    def _are_enough(self, count: int, replicas: tuple[int, ...]) -> bool:
        """True if a stray may be removed once `count` of its `replicas` hold it.

        Normally all replicas must hold it. A node that has left the cluster needs only a majority; anti-entropy then
        copies the record to the rest.
        """
        return count == len(replicas) or (not self._view.is_member and count > len(replicas) // 2)

    def kept_no_more(self) -> list[int]:
        """The partitions that still hold strays to hand over."""
        partitions = range(self._view.ring.partitions)
        return [one for one in partitions if one not in self._only_withheld and self._strays_of(one)]

    def _strays_of(self, partition: int) -> list[Placement]:
        """The replica sets of `partition` (one for each n in use) that exclude this node, if it may still hold their
        records."""
        trees = self._storage.trees
        found = {scheme: self._view.placements_of(scheme)[partition] for scheme in trees.schemes()}
        return [
            placement
            for scheme, placement in found.items()
            if not placement.stores and not trees.holds_nothing(partition, scheme)
        ]

    async def _hand_over(self, entries: list[Entry]) -> None:
        """Send the strays of one chunk to their replicas, and remove them here.

        It stops if the ring changes: this node may be a replica again, and its bootstrap may rely on these records.
        """
        version = self._view.version
        groups: dict[tuple[int, ...], list[Entry]] = {}
        for entry in filter(lambda found: self._drops(found[0]), entries):
            groups.setdefault(self._view.placement_of(entry[0]).all_replicas, []).append(entry)
        for replicas, group in groups.items():
            await admission(self._ports, self._load.background, 1 + len(group) // SCAN_RECORDS_PER_OPERATION)
            if self._view.version != version:
                return
            await self._ask_holders(replicas, group, version)

    async def _ask_holders(self, replicas: tuple[int, ...], batch: list[Entry], version: int) -> None:
        """Send each record of `batch` to the replicas that lack it, and remove it when enough of them hold it."""
        replies = await self._streamer.ask_holders(replicas, batch, version, COLLECT_TIMEOUT_MS)
        held = {member: frozenset(found.places) for member, found in replies.items() if found.status == Status.OK}
        for place, (key, digest) in enumerate(batch):
            lacking = [member for member, places in held.items() if place not in places]
            if self._view.version != version:
                return
            given = not lacking or await self._give(lacking, key, digest)
            if given and self._are_enough(len(held), replicas) and self._view.version == version:
                self._storage.records.remove(key, digest, no_waiter, None)
                self._ports.count("strays_handed_over")

    async def _give(self, replicas: list[int], key: bytes, digest: int) -> bool:
        """Send a stray to the `replicas` that lack it. True if none of them needs it any more."""
        await admission(self._ports, self._load.background, 1)
        bucket, placement = self._view.bucket_of(key), self._view.placement_of(key)
        try:
            stored = self._storage.records.read_written(key, remember=False)
        except DamagedRecord:
            return False
        if placement.stores or stored is None or stored[0] != digest:
            return False
        body, version = stored[2], self._view.version
        if not (self._view.is_member or bucket.serialised) and _has_ballot(body):
            # This node has left, and the record dates from when the bucket had `conflicts=none`. It may be an undecided
            # Paxos proposal, which could win a merge. So send it only if the replicas have no record of the key.
            found = await self._streamer.fetch(replicas, key, version, COLLECT_TIMEOUT_MS, with_body=False)
            if any(reply.status == Status.OK for reply in found.values()):
                return True
            if sum(reply.status == Status.ABSENT for reply in found.values()) < len(replicas):
                return False
        stored_by = await self._streamer.send(replicas, key, body, bucket, version, COLLECT_TIMEOUT_MS)
        return len(stored_by) == len(replicas)


def _has_ballot(body: bytes) -> bool:
    try:
        return decode_register(body).ballot != NO_BALLOT
    except msgspec.DecodeError:
        return False
