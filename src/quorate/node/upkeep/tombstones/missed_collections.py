"""Cleans a store that was restored from a backup, and so missed a garbage collection (*collection*) of tombstones.

Its old values could bring deleted keys back. A store that was only down or cut off misses nothing, because collection
waits for every member. A restored one finds out by comparing *stamps*, the ascending ids of collections, when it
connects (`replica.tombstones.stamps`). For each partition:

1. It *holds the partition back*: it neither serves, accepts nor sends its records.
2. If this process has already met peers, one of them may have been restored too. It notifies them, and waits for
   `collect_quiet_ms`, until no old version is left in any node's memory.
3. It asks the other replicas, by the newest ring, about each record and hint from before the collection. It removes
   each copy that no other replica holds exactly. If a removed copy was merely outdated, repair brings the newer
   version.
4. It releases the partition, which then bootstraps before it counts for reads.

If all replicas were restored, the one with the latest stamp keeps its records, and the others follow it. So a cluster
that is restored from its backups loses nothing.

Such a store may also have missed two kinds of change to buckets. It then cleans all partitions:

- A bucket has left `conflicts=none`, even if only for a while. Paxos proposals that were never decided would now merge
  like writes, so records with older ballots count as old. All replicas got every decided value during that change.
- The ring has forgotten that some buckets were deleted (`node.upkeep.buckets.vacant_buckets`). Their records would be
  live again, so the records of all buckets without an entry in the ring count as old.

Invariant: after a crash the work begins again, because the stamps show the missed collection until it is done.
"""

import logging
from collections.abc import Mapping
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.keyspace import bucket_name, bucket_of_storage_key, is_storage_key, storage_key
from quorate.base.limits import COLLECT_TIMEOUT_MS
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import HintedRead, HintedWrite, Read, ReadReply, Write, WriteReply
from quorate.dynamo.ring.buckets import DEFAULTS, BucketProperties
from quorate.dynamo.versions.record import decode_record
from quorate.metadata.current_ring import RESTORED_HOST_WAIT_MS
from quorate.net.messages import Status
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.introductions.introductions import Introductions
from quorate.node.common.introductions.messages import StoreState
from quorate.node.upkeep.tombstones.rules import may_be_collected
from quorate.replica.streamer import Copy, RangeStreamer, range_of
from quorate.replica.tombstones.stamps import FOUNDER_NUMBER, NO_STAMPS, Stamps
from quorate.storage.commit_queue import no_waiter
from quorate.values.consensus.record_types import NO_BALLOT, Ballot
from quorate.values.consensus.records import decode_consensus_record
from quorate.values.crdt.messages import PartialWrite

log = logging.getLogger(__name__)

CHECK_INTERVAL_MS: Final = 500.0
MISSED_CONVERSION_KEY: Final = b"missed conversion"
"""This key and the next two name flags on disk. Each flag records a change of buckets that this store has missed."""
MISSED_PLAN_KEY: Final = b"missed conversion plan"
MISSED_FREEING_KEY: Final = b"missed freeing"


class MissedCollections(Component):
    """Takes partitions out of service (`Bootstrap.held_back`) until their possibly deleted records are removed."""

    def __init__(self, node: NodeContext, introductions: Introductions) -> None:
        super().__init__(node)
        self._streamer = RangeStreamer(node.parts)
        self._introductions = introductions
        self._has_connected = False
        """True once this process has connected to a peer. Before that, it cannot have sent old records to any node, so
        cleaning need not wait."""
        self._due_ms = 0.0
        self._ring_versions: dict[int, int] = {}
        """Each peer's ring version. Cleaning waits until this node has the newest ring, because an older one may not
        list all replicas of a key."""
        self._task = node.ports.tasks.add(
            "missed-deletes", self._clean_if_due, progress=lambda: f"partitions left: {len(node.bootstrap.held_back):,}"
        )
        self._newest_backup_partitions: dict[int, bool] = {}
        """The partitions in which all replicas were restored, and this node has the newest backup. It keeps its records
        there, and needs no bootstrap."""
        self._previous_properties = node.view.metadata.read_table().all_properties()
        """The properties of the buckets in the previous ring."""
        self._previous_ring_version = node.view.version
        self._missed_flags: list[bytes] = []
        """The keys of the flags that are set on disk. Each flag records a change of buckets that this store has missed.
        While any is set, all partitions must be checked for outdated records.
        """

    def load(self) -> None:
        """Resume an interrupted removal of outdated records, once peers have had time to connect. Raises
        `StorageError`.
        """
        self._due_ms = self._ports.clock.monotonic_ms() + RESTORED_HOST_WAIT_MS
        flags = (MISSED_CONVERSION_KEY, MISSED_PLAN_KEY, MISSED_FREEING_KEY)
        self._missed_flags = [flag for flag in flags if self._ports.engine.get(Space.META, flag) is not None]
        missed = range(self._view.ring.partitions) if self._missed_flags else self._storage.stamps.missed
        self._take_out_of_service(list(missed))

    def on_ring(self) -> None:
        """Take all partitions out of service if the new ring shows that this store may have missed a change of
        `conflicts`, or the removal of a deleted bucket's entry from the ring."""
        before, self._previous_properties = self._previous_properties, self._view.metadata.read_table().all_properties()
        converted = _leaves_conflicts_none(before, self._previous_properties) and self._may_be_restored()
        version, self._previous_ring_version = self._previous_ring_version, self._view.version
        holds_any = not self._storage.trees.empty() or bool(self._storage.hints.backlog_by_replica)
        freed = holds_any and version < (self._view.bucket_epochs.freed or 0)
        planned = holds_any and self._view.is_member and version < (self._view.metadata.last_conversion or 0)
        if not (converted or planned or freed):
            return
        self._view.changes.invalidate_before(self._view.version)
        flags = [
            flag
            for flag, is_set in ((MISSED_CONVERSION_KEY, True), (MISSED_PLAN_KEY, planned), (MISSED_FREEING_KEY, freed))
            if is_set
        ]
        self._missed_flags += [flag for flag in flags if flag not in self._missed_flags]
        try:
            self._take_out_of_service(list(range(self._view.ring.partitions)))
            self._ports.engine.write([(Space.META, flag, b"1") for flag in flags])
        except StorageError as error:
            log.error("could not record that this store has missed a change of buckets: %s", error)

    def _may_be_restored(self) -> bool:
        """True if this store may have been restored: it has data, but is bootstrapping or may have lost Paxos votes."""
        abstains = self._node.abstention.covers(storage_key(0, DEFAULTS, b""))
        return (abstains or bool(self._bootstrap.partitions)) and not self._storage.trees.empty()

    @property
    def _newest_ring_version(self) -> int:
        return max(self._ring_versions.values(), default=0)

    def on_state(self, peer: int, state: StoreState) -> None:
        """Check whether a newly connected peer knows of a purge of tombstones that this store has missed. Raises
        `StorageError`.
        """
        self._ring_versions[peer] = state.ring_version
        if (
            self._ports.number == FOUNDER_NUMBER
            and not state.empty
            and self._storage.stamps.reset_single_node_stamps(state.stamps)
        ):
            self._storage.commits.wait(False, no_waiter, None)
        self.merge_stamps(state.stamps)

    def merge_stamps(self, stamps: Mapping[int, Stamps]) -> None:
        """Merge a peer's *stamps*, the ids of its latest purges of tombstones. Any partition in which this store has
        missed a purge is taken out of service. Raises `StorageError`.
        """
        now_ms = self._ports.clock.monotonic_ms()
        holds_nothing = self._storage.trees.empty() and not self._storage.hints.backlog_by_replica
        news = self._storage.stamps.merge_peer_stamps(stamps, 0 if holds_nothing else self._ports.number)
        if news:
            self._storage.commits.wait(False, no_waiter, None)
        missed = [partition for partition in news if partition in self._storage.stamps.missed]
        if missed:
            self._due_ms = now_ms + (self._ports.options.collect_quiet_ms if self._has_connected else 0)
            self._take_out_of_service(missed)
            self._ports.count("collections_missed_here", len(missed))
            self._introductions.reintroduce()
        self._has_connected = True

    def _take_out_of_service(self, partitions: list[int]) -> None:
        if not partitions:
            return
        if not self._storage.trees.empty():
            log.warning(
                "this store is an older copy: %s while it was offline. %d of %d partitions are compared with the "
                "other replicas before they are used",
                "buckets were changed" if self._missed_flags else "tombstones were removed",
                len(partitions),
                self._view.ring.partitions,
            )
        self._bootstrap.held_back.update(dict.fromkeys(partitions, True))
        self._peers.dispatch.screen((Read, Write, PartialWrite, HintedRead, HintedWrite), self._refuse_if_held_back)
        self._bootstrap.begin(partitions)
        self._task.wake()

    def _refuse_if_held_back(
        self, member: int, message: Read | Write | PartialWrite | HintedRead | HintedWrite
    ) -> bool:
        """Refuse a peer's request if its partition is out of service for cleaning. True if it was refused."""
        if int.from_bytes(message.key[:2], "big") not in self._bootstrap.held_back:
            return False
        kind = ReadReply if isinstance(message, Read | HintedRead) else WriteReply
        self._ports.transport.send(member, kind(message.id, Status.NOT_READY))
        return True

    async def _clean_if_due(self) -> float | None:
        if not self._storage.stamps.missed and not self._missed_flags:
            return None
        is_due = self._ports.clock.monotonic_ms() >= self._due_ms and self._view.version >= self._newest_ring_version
        if is_due and not self._read_only_mode.broken:
            await self._clean_partitions()
        return CHECK_INTERVAL_MS

    async def _clean_partitions(self) -> None:
        """Try to clean each partition that is out of service, and return the cleaned ones to service."""
        for partition in list(self._bootstrap.held_back):
            if await self._remove_old_copies(partition):
                self._return_to_service(partition)
        self._record_caught_up()
        if self._missed_flags and not self._bootstrap.held_back:
            # Clear the flags through the commit queue, so that they stay on disk until the old records are removed.
            while self._missed_flags:
                self._storage.commits.put_meta(self._missed_flags.pop(), None)
            self._storage.commits.wait(False, no_waiter, None)

    def _return_to_service(self, partition: int) -> None:
        """Return a partition to service after it has been cleaned."""
        self._bootstrap.release(partition)
        if self._newest_backup_partitions.pop(partition, False):
            self._bootstrap.finish(partition)
        if not self._bootstrap.held_back:
            self._peers.dispatch.unscreen()

    def _record_caught_up(self) -> None:
        """Record that a partition has caught up with the purges that it missed, once its outdated records are removed
        and it has finished bootstrapping.
        """
        busy = self._bootstrap.held_back.keys() | self._bootstrap.partitions.keys()
        done = [partition for partition in self._storage.stamps.missed if partition not in busy]
        for partition in done:
            self._storage.stamps.catch_up(partition)
        if done:
            self._storage.commits.wait(False, no_waiter, None)
        if done and not self._storage.stamps.missed:
            log.info("this store has caught up with the deletions that it had missed")

    # --- removing old copies ---

    async def _remove_old_copies(self, partition: int) -> bool:
        """Remove a partition's records and hints that the other replicas have deleted. False if it must be retried."""
        stamps, view, prefix = self._storage.stamps, self._view, partition.to_bytes(2, "big")
        version = view.version
        stamp = stamps.missed.get(partition, 0)
        streamer, replicas = self._streamer, list(self._storage.hints.backlog_by_replica)
        for scan in [streamer.records([range_of(prefix)]), *(streamer.hints(one, prefix) for one in replicas)]:
            async for chunk in scan:
                if not await self._remove_if_peers_lack(
                    partition, list(filter(self._may_be_purged_elsewhere, chunk.copies))
                ):
                    return False
        is_current = view.is_placed_as_in(version) and version >= self._newest_ring_version
        return is_current and stamps.missed.get(partition, 0) == stamp

    def _may_be_purged_elsewhere(self, copy: Copy) -> bool:
        """True if the other replicas may have removed this copy permanently since this store's backup was taken."""
        key, body = copy.key, copy.body
        if not is_storage_key(key, self._view.ring.partitions):
            return False
        if (
            MISSED_FREEING_KEY in self._missed_flags
            and bucket_name(bucket_of_storage_key(key)) not in self._view.bucket_epochs.buckets
        ):
            return True
        try:
            if self._missed_flags and self._has_old_ballot(key, decode_consensus_record(body).ballot):
                return True
            return may_be_collected(decode_record(body), self._storage.stamps.missed.get(key[0] << 8 | key[1], 0))
        except msgspec.DecodeError:
            return False  # Keep the undecodable record. `node.upkeep.scrub` logs it.

    def _has_old_ballot(self, key: bytes, ballot: Ballot) -> bool:
        precedes_plan = MISSED_PLAN_KEY in self._missed_flags and ballot.ring_version < (
            self._view.metadata.last_conversion or 0
        )
        return ballot != NO_BALLOT and (precedes_plan or not self._view.bucket_of(key).uses_consensus)

    async def _remove_if_peers_lack(self, partition: int, old: list[Copy]) -> bool:
        """Remove the `old` copies that no other replica holds exactly. False if no replica can answer now."""
        version = self._view.version
        groups: dict[tuple[int, ...], list[Copy]] = {}
        for copy in old:
            groups.setdefault(self._view.placement_of(copy.key).all_replicas, []).append(copy)
        for replicas, copies in groups.items():
            kept = await self._indexes_to_keep(
                partition, replicas, [(copy.key, copy.digest) for copy in copies], version
            )
            if kept is None or not all(self._view.is_unchanged_since(version, copy.key) for copy in copies):
                return False
            for place, copy in enumerate(copies):
                if place not in kept:
                    self._streamer.remove(copy)
                    self._ports.count("old_copies_removed")
        return True

    async def _indexes_to_keep(
        self, partition: int, replicas: tuple[int, ...], entries: list[tuple[bytes, int]], version: int
    ) -> frozenset[int] | None:
        """Ask the other replicas which of `entries` they hold, and return the indexes of those that this node must
        keep. None if no replica can answer now."""
        stamp = self._storage.stamps.missed.get(partition, 0)
        others = [member for member in replicas if member != self._ports.number]
        found = await self._streamer.ask_holders(others, entries, version, COLLECT_TIMEOUT_MS, stamp)
        whole = [reply for reply in found.values() if reply.status == Status.OK]
        if whole:
            return frozenset(place for reply in whole for place in reply.places)
        mine = self._storage.stamps.stamps.get(partition, NO_STAMPS)[0]
        missed_more = [r for r in found.values() if r.status == Status.NOT_READY and r.confirmed <= mine]
        if len(others) == len(replicas) or len(missed_more) < len(others):
            return None
        if others:
            self._newest_backup_partitions[partition] = True
        return frozenset(range(len(entries)))


def _leaves_conflicts_none(before: Mapping[bytes, BucketProperties], after: Mapping[bytes, BucketProperties]) -> bool:
    return any(
        before.get(name, before[DEFAULTS]).conflicts == "none" != after.get(name, after[DEFAULTS]).conflicts
        for name in {*before, *after}
    )
