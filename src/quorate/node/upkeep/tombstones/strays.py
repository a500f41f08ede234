"""Hands over *strays*, the records of keys that this node no longer replicates, and then removes them.

The Merkle trees show which partitions hold strays, so looking for strays reads no records. If all replicas have the
same tree as this node, its records are simply removed. Otherwise the replicas are asked about each record.
"""

import logging
from functools import partial
from itertools import groupby

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import is_storage_key
from quorate.base.limits import (
    COLLECT_TIMEOUT_MS,
    HOLDS_ENTRIES_MAX,
    SCAN_RECORDS_PER_OPERATION,
    SWEEP_INTERVAL_MIN_MS,
    SWEEP_RECORDS_PER_S,
)
from quorate.dynamo.gossip.answers import answer, with_request_id
from quorate.dynamo.ring.view import Placement
from quorate.net.messages import Status
from quorate.net.waits import admission
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.tombstones.waiting_proofs import Entry
from quorate.replica.bucket_ranges import bucket_prefix
from quorate.replica.streamer import Chunk, Copy, RangeStreamer, partition_range
from quorate.replica.tombstones.messages import HoldsTreesAsk
from quorate.storage.commit_queue import no_waiter
from quorate.values.consensus.record_types import NO_BALLOT
from quorate.values.consensus.records import decode_consensus_record

log = logging.getLogger(__name__)

HANDOVER_INTERVAL_MS = 2_000.0
"""The time between two attempts to hand over the records that this node no longer replicates."""


TreeId = tuple[int, int, int]
"""Identifies the contents of one Merkle tree: (partition, replica placement, root hash)."""


class Strays(Component):
    """Sends the records that this node no longer replicates to their replicas, and then removes them."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._streamer = RangeStreamer(node.parts)
        self._stray_partition_count = 0
        """The number of partitions that held strays when the last round of handing over began."""
        self._only_withheld_partitions: set[int] = set()
        """On a node that was removed by force: the partitions with nothing left to hand over. Their remaining records
        may hold part of a transaction, and must stay here (`replica.consensus.withheld`)."""
        self._partitions_with_strays: set[int] = set()
        """The partitions in which the current scan has found strays."""
        self._stray_task = node.ports.tasks.add(
            "stray-handover",
            self._remove_strays,
            HANDOVER_INTERVAL_MS,
            lambda: f"partitions left: {self._stray_partition_count:,}",
        )

    def wake(self) -> None:
        """Look for strays. Call this with each new ring."""
        self._stray_task.wake()

    async def clear(self, chunk: Chunk) -> None:
        """Hand over the strays in `chunk`. Raises `StorageError`."""
        for key in filter(self._may_drop_record, chunk.damaged):
            # This node no longer replicates the key, so anti-entropy would never repair the damaged record.
            self._storage.records.remove_damaged(key)
        version = self._view.version
        groups: dict[tuple[int, ...], list[Entry]] = {}
        for prefix, copies in groupby(chunk.copies, lambda copy: bucket_prefix(copy.key)):
            if not is_storage_key(prefix, self._view.ring.partitions) or self._view.placement_of(prefix).stores:
                continue
            if entries := [(copy.key, copy.digest) for copy in copies if self._note_stray(copy.key)]:
                groups.setdefault(self._view.placement_of(prefix).all_replicas, []).extend(entries)
        for replicas, group in groups.items():
            await admission(self._ports, self._load.background, 1 + len(group) // SCAN_RECORDS_PER_OPERATION)
            if not all(self._view.is_unchanged_since(version, key) for key, _ in group):
                return  # This node may be a replica again, and its bootstrap may rely on these records.
            await self._ask_holders(replicas, group, version)

    def _note_stray(self, key: bytes) -> bool:
        """Record that this node holds a key that it does not replicate. True if it may be handed over now."""
        if self._storage.withheld.holds(key):
            self._storage.withheld.note(key)
            return False
        self._partitions_with_strays.add(key[0] << 8 | key[1])
        return self._may_drop_record(key)

    def _may_drop_record(self, key: bytes) -> bool:
        """True if this node may remove its record of `key`: it is not a replica, and no plan affects the key."""
        view = self._view
        if not view.serves or key[0] << 8 | key[1] in self._bootstrap.held_back:
            return False
        try:
            stays = view.is_in_plan(key) or self._storage.lone_spans.holds(key) or self._storage.withheld.holds(key)
            return not self._view.placement_of(key).stores and not stays
        except IndexError:
            return False

    async def _remove_strays(self) -> float | None:
        """Hand over strays. Rounds repeat until none is left, or another ring change begins."""
        if self._view.changes.is_rebalancing:
            return None
        left = self.stray_partitions()
        if left and not self._stray_partition_count:
            log.info("handing over records of %d partitions that this node no longer replicates", len(left))
        self._stray_partition_count = len(left)
        if not left and not self._expects_withheld():
            return None
        read, version = 0, self._view.version
        confirmed = await self._confirmed_trees(left, version)
        for partition in left:
            if self._read_only_mode.broken or self._view.changes.is_rebalancing:
                break
            replicas = [strays.all_replicas for strays in self._foreign_placements(partition).values()]
            if not all(self._has_enough_holders(sum(map(self._peers.usable, those)), those) for those in replicas):
                continue
            try:
                for tree in confirmed.get(partition, ()):
                    await self._remove_tree(tree, version)
                if self._foreign_placements(partition):
                    read += await self._clear_partition(partition)
            except StorageError as error:
                self._stray_task.record_error(error, f"partition {partition}")
        # Pause in proportion to the records read. Otherwise, if a replica keeps refusing them, rereading large
        # partitions would use a whole core.
        rest_ms = 1000 * read / SWEEP_RECORDS_PER_S if read and self.stray_partitions() else 0
        return max(HANDOVER_INTERVAL_MS, min(rest_ms, SWEEP_INTERVAL_MIN_MS))

    async def _confirmed_trees(self, partitions: list[int], version: int) -> dict[int, list[TreeId]]:
        """Return, by partition, this node's Merkle trees of strays whose root matches that of every current replica."""
        trees = self._storage.trees
        asked: dict[int, list[TreeId]] = {}
        awaited: dict[TreeId, int] = {}
        for partition in partitions:
            for scheme, placement in self._foreign_placements(partition).items():
                replicas = placement.all_replicas
                # Equal roots do not prove that the replica's records are intact. So if there is only one replica, skip
                # this shortcut, and have it read each record.
                if len(replicas) > 1 and trees.ready(partition, scheme) and all(map(self._peers.usable, replicas)):
                    tree = partition, scheme, trees.root(partition, scheme)
                    awaited[tree] = len(replicas)
                    for member in replicas:
                        asked.setdefault(member, []).append(tree)
        confirmed: dict[int, list[TreeId]] = {}
        for member, entries in asked.items():
            for first in range(0, len(entries), HOLDS_ENTRIES_MAX):
                ask = HoldsTreesAsk(0, COLLECT_TIMEOUT_MS, version, entries[first : first + HOLDS_ENTRIES_MAX])
                reply = await answer(self._peers, member, partial(with_request_id, ask), COLLECT_TIMEOUT_MS)
                if reply is None or reply.status != Status.OK:
                    break
                for tree in [one for place, one in enumerate(ask.entries) if place in reply.places]:
                    awaited[tree] -= 1
                    if not awaited[tree]:
                        confirmed.setdefault(tree[0], []).append(tree)
        return confirmed

    async def _remove_tree(self, tree: TreeId, version: int) -> None:
        """Remove the strays of a tree that all replicas hold. Stop if keys move, or a write changes the tree."""
        (partition, scheme, root), trees = tree, self._storage.trees
        async for chunk in self._streamer.snapshot(partition_range(partition, partition + 1)):
            copies = [one for one in chunk.copies if trees.scheme_of(one.key) == scheme]
            # Load the keys first: removing an indexed record reads its index entries.
            if self._storage.commits.derive is not None:
                await self._storage.cold_reads.records([one.key for one in copies], writes=True)
            is_exact = self._view.is_placed_as_in(version) and trees.ready(partition, scheme)
            if not is_exact or trees.root(partition, scheme) != root:
                return
            self._remove_copies(
                [one for one in copies if self._may_drop_record(one.key) and not trees.counts_as_absent(one.key)]
            )
            root = trees.root(partition, scheme)

    def _remove_copies(self, current: list[Copy]) -> None:
        for copy in current:
            self._storage.records.remove_read(copy.key, (copy.digest, 0, copy.body), no_waiter, None)
        self._ports.count("strays_handed_over", len(current))

    async def _clear_partition(self, partition: int) -> int:
        """Hand over the strays of a partition, and return how many records were read. Raises `StorageError`."""
        withholds = self._storage.withheld.given_up and not self._view.is_member
        self._partitions_with_strays.discard(partition)
        read = 0
        async for chunk in self._streamer.snapshot(partition_range(partition, partition + 1)):
            read += chunk.count
            await self.clear(chunk)
        if withholds and partition not in self._partitions_with_strays:
            self._only_withheld_partitions.add(partition)
        return read

    def _expects_withheld(self) -> bool:
        """True if this node was removed by force and still has hints. A hint that may hold part of a transaction is not
        sent, but becomes a local record, so more strays may appear (`replica.consensus.withheld`)."""
        return self._storage.withheld.given_up and bool(self._storage.hints.backlog_by_replica)

    def _has_enough_holders(self, count: int, replicas: tuple[int, ...]) -> bool:
        """True if a stray may be removed once `count` of its `replicas` hold it.

        Normally all replicas must hold it. A node that has left the cluster needs only a majority; anti-entropy then
        copies the record to the rest.
        """
        return count == len(replicas) or (not self._view.is_member and count > len(replicas) // 2)

    def stray_partitions(self) -> list[int]:
        """The partitions that still hold strays to hand over."""
        trees = self._storage.trees
        found: set[int] = set()
        for scheme in trees.schemes():
            if not all(one.stores for one in self._view.partitions_by_placement(scheme)):
                found |= set(trees.occupied_partitions(scheme)).difference(self._view.stored_partitions(scheme))
        return sorted(found.difference(self._only_withheld_partitions))

    def _foreign_placements(self, partition: int) -> dict[int, Placement]:
        """The replica sets of `partition` that exclude this node, but whose records it may still hold. They are keyed
        by replica placement (`dynamo.ring.schemes`)."""
        trees = self._storage.trees
        found = {scheme: self._view.placements_of(scheme)[partition] for scheme in trees.schemes()}
        return {
            scheme: placement
            for scheme, placement in found.items()
            if not placement.stores and not trees.is_partition_empty(partition, scheme)
        }

    async def _ask_holders(self, replicas: tuple[int, ...], batch: list[Entry], version: int) -> None:
        """Send each record of `batch` to the replicas that lack it, and remove it when enough of them hold it."""
        replies = await self._streamer.ask_holders(replicas, batch, version, COLLECT_TIMEOUT_MS)
        held = {member: frozenset(found.places) for member, found in replies.items() if found.status == Status.OK}
        everywhere = set(range(len(batch))).intersection(*held.values())
        for place in sorted(set(range(len(batch))) - everywhere):
            lacking = [member for member, places in held.items() if place not in places]
            key, digest = batch[place]
            if self._view.is_unchanged_since(version, key) and await self._send_stray(lacking, key, digest):
                everywhere.add(place)
        if not self._has_enough_holders(len(held), replicas):
            return
        digests = dict(batch[place] for place in sorted(everywhere))
        async for chunk in self._streamer.read_keys(list(digests), writes=True):
            if not all(self._view.is_unchanged_since(version, copy.key) for copy in chunk.copies):
                return
            self._remove_copies([copy for copy in chunk.copies if copy.digest == digests[copy.key]])

    async def _send_stray(self, replicas: list[int], key: bytes, digest: int) -> bool:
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
        if not (self._view.is_member or bucket.uses_consensus) and _has_ballot(body):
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
        return decode_consensus_record(body).ballot != NO_BALLOT
    except msgspec.DecodeError:
        return False
