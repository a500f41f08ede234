"""Reports to a peer which of its records this node holds too, so that replicas that agree exchange only digests.

A peer that hands over or converts records then sends only the missing ones. A peer that was restored from a backup
removes those that no replica holds, because they may have been deleted since (`missed_collections`).
"""

from collections.abc import Callable, Mapping
from functools import partial

from quorate.base.errors import PeerError, StorageError
from quorate.base.limits import HOLDS_ENTRIES_MAX, IN_FLIGHT_REQUESTS_MAX
from quorate.net.messages import Status
from quorate.net.waits import run
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.tombstones.waiting_proofs import partitions_of
from quorate.replica.streamer import RangeStreamer
from quorate.replica.tombstones.messages import HoldsAsk, HoldsReply, HoldsTreesAsk
from quorate.replica.tombstones.stamps import NO_STAMPS, Stamps


class HeldKeys(Component):
    """Answers `HoldsAsk` and `HoldsTreesAsk`."""

    def __init__(self, node: NodeContext, merge_stamps: Callable[[Mapping[int, Stamps]], None]) -> None:
        """`merge_stamps` is `MissedCollections.merge_stamps`. If the peer reports that it has missed a purge of
        tombstones, `merge_stamps` checks whether this node has missed it too.
        """
        super().__init__(node)
        self._merge_stamps = merge_stamps
        self._streamer = RangeStreamer(node.parts)
        node.peers.dispatch.register(
            {HoldsAsk: self.on_holds_ask, HoldsTreesAsk: self.on_holds_ask, HoldsReply: node.peers.dispatch.on_reply}
        )

    def on_holds_ask(self, member: int, message: HoldsAsk | HoldsTreesAsk, age_ms: float) -> None:
        """Report which of the listed keys this node holds. Raises `PeerError` if the request has too many entries."""
        if len(message.entries) > HOLDS_ENTRIES_MAX:
            raise PeerError(
                f"a peer asked about {len(message.entries)} keys in one message; the limit is {HOLDS_ENTRIES_MAX}"
            )
        if message.remaining_ms <= age_ms:
            self._ports.count("expired_requests_dropped")
        elif self._is_current(message):
            run(self._reply_to(message), partial(self._peers.send, member))
        elif self._rings.admits(member, message, age_ms) is False:
            self._peers.send(member, HoldsReply(message.id, Status.STALE_RING, []))

    def _is_current(self, message: HoldsAsk | HoldsTreesAsk) -> bool:
        """True if this node has the sender's ring, or a later one that makes no difference to the answer."""
        if isinstance(message, HoldsTreesAsk):
            return self._view.is_placed_as_in(message.ring_version)
        return all(self._view.is_unchanged_since(message.ring_version, key) for key, _ in message.entries)

    async def _reply_to(self, message: HoldsAsk | HoldsTreesAsk) -> HoldsReply:
        commits, refusal = self._storage.commits, HoldsReply(message.id, Status.FENCED, [])
        if self._read_only_mode.broken or not self._view.serves or commits.unsynced_waiters() >= IN_FLIGHT_REQUESTS_MAX:
            return refusal
        if isinstance(message, HoldsTreesAsk):
            places = [place for place, tree in enumerate(message.entries) if self._holds_tree(*tree)]
            return await self._reply_after_sync(message.id, places)
        partitions = partitions_of(message.entries)
        if message.stamp:
            self._merge_stamps(dict.fromkeys(partitions, (0, message.stamp)))
        if not all(self._can_answer_for(partition, bool(message.stamp)) for partition in partitions):
            confirmed = min(self._storage.stamps.stamps.get(partition, NO_STAMPS)[0] for partition in partitions)
            return HoldsReply(message.id, Status.NOT_READY, [], confirmed)
        try:
            places = await self._held_indexes(message.entries)
        except StorageError:
            return refusal
        if not self._is_current(message):
            return HoldsReply(message.id, Status.STALE_RING, [])
        return await self._reply_after_sync(message.id, places)

    async def _reply_after_sync(self, number: int, places: list[int]) -> HoldsReply:
        """Reply only after an fsync, because the peer may then delete its own copies of the listed records."""
        is_stored = await self._storage.commits.committed(synced=True)
        return HoldsReply(number, Status.OK, places) if is_stored else HoldsReply(number, Status.FENCED, [])

    def _holds_tree(self, partition: int, scheme: int, root: int) -> bool:
        trees = self._storage.trees
        if not trees.ready(partition, scheme) or not self._can_answer_for(partition, False):
            return False
        return self._view.placements_of(scheme)[partition].stores and trees.root(partition, scheme) == root

    def _can_answer_for(self, partition: int, strictly: bool) -> bool:
        """True if this node's answer for `partition` can be trusted.

        `strictly` means that the peer was restored from a backup, and will delete each old record that no replica
        holds. Only a node that has missed no purge of tombstones may then answer, because it is sure to have all old
        records.
        """
        return partition not in (self._storage.stamps.missed if strictly else self._bootstrap.held_back)

    async def _held_indexes(self, entries: list[tuple[bytes, int]]) -> list[int]:
        """The indexes of the `entries` that this node holds as a replica. Raises `StorageError`."""
        digests: dict[bytes, int] = {}
        async for chunk in self._streamer.read_keys([key for key, _ in entries if self._view.placement_of(key).stores]):
            digests |= {copy.key: copy.digest for copy in chunk.copies}
        return [place for place, (key, digest) in enumerate(entries) if digests.get(key) == digest]
