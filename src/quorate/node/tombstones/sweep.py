"""The sweep: a walk over everything that this node stores, again and again.

It does four things with each record that it comes by.
- It checks it against its checksum, on the disk and not in the cache. A damaged one is reported and
  counts as lost, in the hash trees too, so that the next exchange with a peer brings it back.
- If this node is the first of the key's replicas of all regions, and the record holds something dead since before the
  horizon, it proposes it to the `TombstoneCollector`.
- If it is, and the bucket keeps only the last of concurrent writes, it drops the others. They stand there since the
  bucket kept siblings, and would be back if it did so again. After such a change that begins immediately.
- If this node is no replica of the key any more, since the ring has changed or the bucket's n was lowered, it forgets
  the record once all who are hold the same or newer. Until then nothing of that key is collected. After a change of the
  ring, or of a bucket's n, that begins immediately. A node that was given up keeps some (`node.transactions.withheld`).

A pass reads chunks that are bounded in records and bytes, as background work is admitted. The pauses between them
shrink as the store grows, so that a pass takes at most half of its interval. It begins at a random partition, so that
nodes that are often restarted do not always look at the same ones.

Invariants: nothing that is stored can end it, neither a record that cannot be read nor a failing disk;
should a bug end a pass, the next one begins all the same; it reads no record into the cache, where it would push out
what clients use.
Rejected: a queue of what was deleted, to be looked at when its time has come (to be kept on the disk, through crashes
and repairs that bring tombstones in; and the records have to be read now and then in any case, for their checksums).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import prefix_end, split_storage_key, storage_key
from quorate.base.limits import (
    COLLECT_BATCH_ENTRIES,
    COLLECT_TIMEOUT_MS,
    HOLDS_ENTRIES_MAX,
    SCAN_CHUNK_BYTES,
    SCAN_RECORDS_PER_OPERATION,
    SWEEP_CHUNK_PARTITIONS,
    SWEEP_CHUNK_RECORDS,
    SWEEP_INTERVAL_MIN_MS,
    SWEEP_PAUSE_MS,
    SWEEP_RECORDS_PER_S,
)
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.answers import answers
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.load import Load
from quorate.dynamo.quorum.messages import Read, Write
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import admission, pause, run, survive
from quorate.node.consensus.register_types import NO_BALLOT
from quorate.node.consensus.registers import decode_register, pending_in
from quorate.node.membership.view import NodeView
from quorate.node.storage import NodeStorage
from quorate.node.tombstones.collector import TombstoneCollector
from quorate.node.tombstones.messages import HoldsAsk
from quorate.node.tombstones.rules import collectable, collected
from quorate.node.tombstones.waiting_proofs import Batch, Entry
from quorate.node.versions.algebra import resolve_last_write_wins
from quorate.storage.commit_queue import no_waiter
from quorate.storage.envelope import unpack

log = logging.getLogger(__name__)

CLEAR_INTERVAL_MS = 2_000.0
"""Between two tries to clear out what is not kept any more."""


class Sweep:
    """One node's walk, begun once."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: NodeView,
        peers: Peers,
        load: Load,
        storage: NodeStorage,
        bootstrap: Bootstrap,
        collector: TombstoneCollector,
    ) -> None:
        self._ports = ports
        self._read_only_mode = read_only_mode
        self._view = view
        self._peers = peers
        self._load = load
        self._storage = storage
        self._bootstrap = bootstrap
        self._collector = collector
        self._dead: list[tuple[bytes, int, int, Record]] = []
        """(storage key, digest, size, record) of those in the current chunk that have something to collect."""
        self._batches = {False: Batch(False), True: Batch(True)}
        """What to propose to the collector, by whether it is dead as a whole."""
        self._full: list[Batch] = []
        self._strays: list[Entry] = []
        self._clearing = False
        self._only_withheld: set[int] = set()
        """Partitions in which a node that was given up has nothing more to hand over."""
        self._unfinished: set[int] = set()
        """Partitions in which the present walk has found something to hand over."""
        self._one_kept = self._keeping_one()
        self._stopped = False
        self.passes = 0
        self.pass_ended_ms = 0
        """Unix milliseconds; 0: there was none yet."""
        self.records = 0
        """Looked at in the pass that is under way."""
        self.records_of_last_pass = 0
        self._size_bytes = 0
        self.on_pass: Callable[[int], None] = lambda size_bytes: None
        """Called after each pass with the size of all keys and records."""

    def start(self) -> None:
        """Sweep for as long as the node runs. A former process may have ended before all was handed over."""
        run(self._for_ever(), lambda _: None)
        self._ports.scheduler.call_later(CLEAR_INTERVAL_MS, self.on_ring)

    def stop(self) -> None:
        """Touch the store no more."""
        self._stopped = True
        self._collector.stop()

    def report(self) -> dict[str, Any]:
        """For `status`."""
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
        """From the beginning of one pass to that of the next."""
        options = self._ports.options
        gentle_ms = min(options.collect_quiet_ms, 1000 * self.records_of_last_pass / SWEEP_RECORDS_PER_S)
        return options.sweep_interval_ms or max(SWEEP_INTERVAL_MIN_MS, options.grace_ms // 8, gentle_ms)

    async def _for_ever(self) -> None:
        await pause(self._ports, self.interval_ms() * (0.1 + 0.9 * self._ports.rng.random()))
        while not self._stopped:
            begun_ms = self._ports.clock.monotonic_ms()
            if not self._read_only_mode.broken:
                await survive(self._ports, self.sweep_once())
            elapsed_ms = self._ports.clock.monotonic_ms() - begun_ms
            await pause(self._ports, max(SWEEP_PAUSE_MS, self.interval_ms() - elapsed_ms))

    async def sweep_once(self) -> None:
        """One pass over everything. A failing disk ends it early, and is reported."""
        partitions = self._view.ring.partitions
        first = self._ports.rng.below(partitions)
        self.records = self._size_bytes = 0

        def pause_ms(count: int, reached: int) -> float:
            expected = max(self.records_of_last_pass, self.records * partitions / ((reached - first) % partitions + 1))
            return count * min(SWEEP_PAUSE_MS / SWEEP_CHUNK_RECORDS, self.interval_ms() / 2 / max(1, expected))

        try:
            await self._walk(first.to_bytes(2, "big"), partitions.to_bytes(2, "big"), pause_ms)
            await self._walk(bytes(2), first.to_bytes(2, "big"), pause_ms)
        except StorageError as error:
            self._strays.clear()
            log.error("cannot read all stored records: %s", error)
            return
        for whole in (False, True):
            self._close_batch(whole)
        await self._propose()
        self.passes += 1
        self.pass_ended_ms = self._ports.clock.wall_ms()
        self.records_of_last_pass = self.records
        self._collector.on_pass_ended()
        self.on_pass(self._size_bytes)

    async def _walk(self, start: bytes, end: bytes, pause_ms: Callable[[int, int], float] | None = None) -> int:
        """Go through the storage keys start ≤ key < end; returns how many there were.

        For a pass, `pause_ms(records, partition)` gives the pause after each chunk. Other walks have none.
        """
        read = 0
        while start < end and not self._stopped:
            partition = start[0] << 8 | start[1]
            upto = min(end, (partition + SWEEP_CHUNK_PARTITIONS).to_bytes(2, "big"))
            count, size_bytes, last = self._chunk(start, upto)
            read += count
            if pause_ms is not None:
                self.records += count
                self._size_bytes += size_bytes
            # A pass pays less: it is paced already, and clients that keep the node busy must not outrun it.
            operations = min(count, 1) if pause_ms is not None else -(-count // SCAN_RECORDS_PER_OPERATION)
            await admission(self._ports, self._load.background, operations)
            await self._propose()
            strays, self._strays = self._strays, []
            if strays:
                await self._hand_over(strays)
            start = last + b"\x00" if last else upto
            await pause(self._ports, pause_ms(count, partition) if pause_ms is not None else 0)
        return read

    async def _propose(self) -> None:
        while self._full and not self._stopped:
            await self._collector.propose(self._full.pop(0))

    def _chunk(self, start: bytes, end: bytes) -> tuple[int, int, bytes]:
        """(records looked at, their size, the last of them or empty if that was the end). Raises `StorageError`."""
        self._storage.commits.flush()
        horizon_ms = self._collector.horizon_ms()
        count = size_bytes = 0
        last = b""
        self._dead = []
        for key, stored in self._ports.engine.scan(Space.DATA, start, end):
            count += 1
            size_bytes += len(key) + len(stored)
            self._look_at(key, stored, horizon_ms)
            if count >= SWEEP_CHUNK_RECORDS or size_bytes >= SCAN_CHUNK_BYTES:
                last = key
                break
        if self._dead:
            self._add_to_batches(horizon_ms)
        return count, size_bytes, last

    def _add_to_batches(self, horizon_ms: int) -> None:
        """Add the dead records of a chunk, except those that an earlier pass has proposed."""
        dead, self._dead = self._dead, []
        waiting = self._collector.waiting_between(dead[0][0], dead[-1][0])
        overdue_ms = horizon_ms - int(2 * (self.interval_ms() + self._ports.options.collect_quiet_ms))
        for key, digest, size_bytes, record in dead:
            if digest in waiting:
                continue
            batch = self._batches[collected(record, horizon_ms) is None]
            batch.entries.append((key, digest))
            batch.horizon_ms = max(batch.horizon_ms, horizon_ms)
            batch.size_bytes += size_bytes
            batch.overdue += collectable(record, overdue_ms)
            if len(batch.entries) >= COLLECT_BATCH_ENTRIES or batch.size_bytes >= SCAN_CHUNK_BYTES:
                self._close_batch(batch.whole)

    def _close_batch(self, whole: bool) -> None:
        if self._batches[whole].entries:
            self._full.append(self._batches[whole])
            self._batches[whole] = Batch(whole)

    def _look_at(self, key: bytes, stored: bytes, horizon_ms: int) -> None:
        """Check one record and note what is to be done with it."""
        try:
            digest, _, body = unpack(key, stored)
        except DamagedRecord:
            self._storage.records.on_damaged(key)
            if self._drops(key):
                self._storage.records.remove_damaged(key)  # No exchange looks at this partition any more.
            return
        try:
            bucket, placement = self._placed(key)
            if not placement.stores:
                self._note_stray(key, digest)
            elif bucket.serialised and pending_in(body) is not None:
                self._storage.registers.note_pending(key, body)
            elif placement.all_replicas[0] == self._ports.number and self._view.ring.transition is None:
                record = decode_record(body)
                if self._is_over(key, bucket, record, horizon_ms):
                    self._dead.append((key, digest, len(stored), record))
        except (msgspec.DecodeError, IndexError):
            # Whole by its checksum, so it was stored like this: reported, left as it is, and passed over.
            self._ports.count("records_unreadable")
            log.error("a stored record is whole and cannot be read (key %r)", key)

    def _note_stray(self, key: bytes, digest: int) -> None:
        if self._storage.withheld.holds(key):
            self._storage.withheld.note(key)
            return
        self._unfinished.add(key[0] << 8 | key[1])
        if self._drops(key):
            self._strays.append((key, digest))

    def _is_over(self, key: bytes, bucket: BucketView, record: Record, horizon_ms: int) -> bool:
        """May any of it be collected? First goes what the last write has beaten. Raises `StorageError`."""
        if bucket.last_write_wins and (last := resolve_last_write_wins(record, True)) is not record:
            self._storage.records.merge(key, encode_record(last), True, bucket.synced, no_waiter, None)
            return False
        if bucket.serialised:  # A register goes only as a whole.
            return collected(record, horizon_ms) is None
        return collectable(record, horizon_ms)

    def _drops(self, key: bytes) -> bool:
        """May this node forget what it holds under `key`, by rule D of `node.membership.plans.advance`?"""
        view = self._view
        if not view.serves or view.ring.transition is not None or key[0] << 8 | key[1] in self._bootstrap.held_back:
            return False
        try:
            stays = self._storage.lone_spans.holds(key) or self._storage.withheld.holds(key)
            return not self._placed(key)[1].stores and not stays
        except IndexError:
            return False

    def _placed(self, key: bytes) -> tuple[BucketView, Placement]:
        """Where a storage key belongs. Raises `IndexError` if that is nowhere."""
        partition, bucket, _ = split_storage_key(key)
        view = self._view.bucket(bucket)
        return view, view.placements[partition]

    # --- buckets that keep only the last write from now on ---

    def _keeping_one(self) -> list[bytes]:
        """The buckets that keep only the last of concurrent writes; `DEFAULTS` for all that say nothing else."""
        found = self._view.metadata.buckets.all_properties()
        return [bucket for bucket, properties in found.items() if properties.conflicts == "lww"]

    async def _drop_siblings(self, buckets: list[bytes]) -> None:
        """Go through what these buckets hold, without waiting for the next pass."""
        for partition in range(self._view.ring.partitions):
            for bucket in buckets if not self._read_only_mode.broken else []:
                start = storage_key(partition, bucket, b"") if bucket != DEFAULTS else partition.to_bytes(2, "big")
                try:
                    await self._walk(start, prefix_end(start))
                except StorageError as error:
                    log.error("siblings in partition %d could not be looked for: %s", partition, error)

    # --- what this node keeps no more ---

    def on_ring(self) -> None:
        """This node goes by a newer ring: what it does not keep any more goes, without waiting for the next pass."""
        if self._view.ring.transition is not None:
            return
        before, self._one_kept = self._one_kept, self._keeping_one()
        changed = [bucket for bucket in self._one_kept if bucket not in before]
        if changed:
            run(self._drop_siblings(changed), lambda _: None)
        if not self._clearing:
            self._clearing = True
            run(self._clear(), lambda _: None)

    async def _clear(self) -> None:
        await survive(self._ports, self._clear_out())
        self._clearing = False

    async def _clear_out(self) -> None:
        """Hand over and forget, until nothing is left, or a plan is under way again."""
        left = self.kept_no_more()
        if left:
            log.info("handing over records of %d partitions that this node no longer replicates", len(left))
        while (left or self._expects_withheld()) and self._view.ring.transition is None and not self._stopped:
            read = 0
            for partition in left:
                if self._read_only_mode.broken or self._view.ring.transition is not None:
                    break
                write_replicas = [strays.all_replicas for strays in self._strays_of(partition)]
                if not all(self._are_enough(sum(map(self._peers.usable, those)), those) for those in write_replicas):
                    continue
                try:
                    read += await self._clear_partition(partition)
                except StorageError as error:
                    log.error("partition %d could not be cleared out: %s", partition, error)
            # If a replica keeps refusing, reading large partitions again and again must not take a whole core.
            rest_ms = 1000 * read / SWEEP_RECORDS_PER_S if read and self.kept_no_more() else 0
            await pause(self._ports, max(CLEAR_INTERVAL_MS, min(rest_ms, SWEEP_INTERVAL_MIN_MS)))
            left = self.kept_no_more()

    async def _clear_partition(self, partition: int) -> int:
        """Returns the number of its records. Raises `StorageError`."""
        withholds = self._storage.withheld.given_up and not self._view.is_member
        self._unfinished.discard(partition)
        read = await self._walk(partition.to_bytes(2, "big"), (partition + 1).to_bytes(2, "big"))
        if withholds and partition not in self._unfinished:
            self._only_withheld.add(partition)
        return read

    def _expects_withheld(self) -> bool:
        """Withheld hints become records (`handoff`)."""
        return self._storage.withheld.given_up and bool(self._storage.hints.by_replica)

    def _are_enough(self, count: int, write_replicas: tuple[int, ...]) -> bool:
        """May this node forget what so many of its `write_replicas` have? Usually all have to. A node that has left the
        cluster does not wait for a minority that is away: a majority makes a write, and repairs the others."""
        return count == len(write_replicas) or (not self._view.is_member and count > len(write_replicas) // 2)

    def kept_no_more(self) -> list[int]:
        """Partitions that hold something that this node does not keep, and does not withhold."""
        partitions = range(self._view.ring.partitions)
        return [one for one in partitions if one not in self._only_withheld and self._strays_of(one)]

    def _strays_of(self, partition: int) -> list[Placement]:
        """The placements by which this node is no replica of the partition, and holds something of it all the same."""
        trees = self._storage.trees
        found = {scheme: self._view.placements_of(scheme)[partition] for scheme in trees.schemes()}
        return [
            placement
            for scheme, placement in found.items()
            if not placement.stores and not trees.holds_nothing(partition, scheme)
        ]

    async def _hand_over(self, entries: list[Entry]) -> None:
        """Forget records that this node is no replica of, each when all who are hold it, or have taken it in.

        All by one ring: by the next one this node may keep them, and may count as filled with them.
        """
        version = self._view.version
        groups: dict[tuple[int, ...], list[Entry]] = {}
        for entry in filter(lambda found: self._drops(found[0]), entries):
            groups.setdefault(self._placed(entry[0])[1].all_replicas, []).append(entry)
        for write_replicas, group in groups.items():
            for first in range(0, len(group), HOLDS_ENTRIES_MAX):
                batch = group[first : first + HOLDS_ENTRIES_MAX]
                await admission(self._ports, self._load.background, 1 + len(batch) // SCAN_RECORDS_PER_OPERATION)
                if self._view.version != version:
                    return
                await self._ask_holders(write_replicas, batch, version)

    async def _ask_holders(self, write_replicas: tuple[int, ...], batch: list[Entry], version: int) -> None:

        def question(number: int) -> PeerMessage:
            return HoldsAsk(number, COLLECT_TIMEOUT_MS, version, batch)

        replies = await answers(self._peers, write_replicas, question, COLLECT_TIMEOUT_MS)
        held = {home: frozenset(found.places) for home, found in replies.items() if found.status == Status.OK}
        for place, (key, digest) in enumerate(batch):
            lacking = [home for home, places in held.items() if place not in places]
            if self._view.version != version:
                return
            given = not lacking or await self._give(lacking, key, digest)
            if given and self._are_enough(len(held), write_replicas) and self._view.version == version:
                self._storage.records.remove(key, digest, no_waiter, None)
                self._ports.count("strays_handed_over")

    async def _give(self, write_replicas: list[int], key: bytes, digest: int) -> bool:
        """Send a record to `write_replicas`: have all taken it in?"""
        await admission(self._ports, self._load.background, 1)
        bucket, placement = self._placed(key)
        try:
            stored = self._storage.records.read_written(key, remember=False)
        except DamagedRecord:
            return False
        if placement.stores or stored is None or stored[0] != digest:
            return False
        body, version = stored[2], self._view.version
        if not (self._view.is_member or bucket.serialised) and _has_ballot(body):
            # This node may have missed the change of `conflicts`. Merged into another copy, a lost proposal would win.
            found = await answers(
                self._peers,
                write_replicas,
                lambda id: Read(id, COLLECT_TIMEOUT_MS, version, key, False),
                COLLECT_TIMEOUT_MS,
            )
            if any(reply.status == Status.OK for reply in found.values()):
                return True
            if sum(reply.status == Status.ABSENT for reply in found.values()) < len(write_replicas):
                return False

        def question(number: int) -> PeerMessage:
            return Write(number, COLLECT_TIMEOUT_MS, version, key, body, bucket.flags)

        replies = await answers(self._peers, write_replicas, question, COLLECT_TIMEOUT_MS)
        return all(home in replies and replies[home].status == Status.OK for home in write_replicas)


def _has_ballot(body: bytes) -> bool:
    try:
        return decode_register(body).ballot != NO_BALLOT
    except msgspec.DecodeError:
        return False
