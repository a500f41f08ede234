"""Counts the true replicas, as opposed to fallbacks, that have stored a removal.

If only fallbacks stored such a write, the old value could reappear when the replicas return (`values.crdt.removals`).
"""

from quorate.base.errors import StorageError
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.node.common.context import NodeContext
from quorate.values.crdt.removals import replicas_to_overlap
from quorate.values.plain.results import get_result
from quorate.values.requests import DataWrite


class Witnesses:
    """Counts the replicas that have stored one write. The write needs `needed` of them, including one that is not still
    catching up on missed writes."""

    __slots__ = ("_awaited_replicas", "_stored_count", "is_complete", "needed")

    def __init__(self, node: NodeContext, placement: Placement, key: bytes, needed: int) -> None:
        self.needed = needed
        self._awaited_replicas = list(placement.other_read_replicas)
        self._stored_count = int(placement.coordinates)
        self.is_complete = placement.coordinates and not node.bootstrap.may_lack_writes(key)
        """True once the write is on a replica that is not still bootstrapping."""

    def on_stored(self, member: int, complete: bool) -> None:
        if member in self._awaited_replicas:
            self._awaited_replicas.remove(member)
            self._stored_count += 1
            self.is_complete = self.is_complete or complete

    def lacks(self, member: int) -> bool:
        """True if `member` is a replica that has not stored the write yet."""
        return member in self._awaited_replicas

    def suffice(self) -> bool:
        """True if enough replicas have stored the write."""
        return self.is_complete and self._stored_count >= self.needed

    def may_suffice(self, node: NodeContext) -> bool:
        """True if enough replicas would have the write once every reachable one has stored it."""
        usable = 0
        for member in self._awaited_replicas:
            usable += int(node.peers.usable(member))
        return (self.is_complete or usable > 0) and self._stored_count + usable >= self.needed


def witnesses_of(
    node: NodeContext, request: DataWrite, bucket: BucketView, placement: Placement, key: bytes, w: int
) -> Witnesses | None:
    """Return a tally of the true replicas that must store a removal, or None if the write quorum is enough."""
    if request.strict or bucket.is_strict(placement):
        return None
    witnesses = Witnesses(node, placement, key, replicas_to_overlap(len(placement.read_replicas), bucket.w, w))
    if witnesses.may_suffice(node) or not _holds_value(node, key):
        return witnesses
    return Witnesses(node, placement, key, 1)


def _holds_value(node: NodeContext, key: bytes) -> bool:
    try:
        record = node.storage.records.previous(key).record
    except StorageError:
        return False
    return get_result(record, 0, node.ports.clock.wall_ms()).found
