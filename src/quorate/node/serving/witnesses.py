"""The replicas that must store a removal before it is acknowledged (`core.removals`)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from quorate.core.errors import StorageError
from quorate.core.removals import is_removal, overlap
from quorate.core.store import PutRequest, got
from quorate.node.view import BucketView, Placement

if TYPE_CHECKING:
    from quorate.node.serving.coordinator import Coordinator


class Witnesses:
    """Counts the replicas that have stored one write. As for "not found", a replica that is catching up does not count.

    If all replicas have stored it, one that has caught up is enough.
    """

    __slots__ = ("_complete", "_missing", "needed")

    def __init__(self, coordinator: Coordinator, placement: Placement, key: bytes, needed: int) -> None:
        self.needed = needed
        self._missing = list(placement.others)
        self._complete = int(placement.coordinates and not coordinator.filling.may_lack_writes(key))

    def on_stored(self, member: int, complete: bool) -> None:
        if member in self._missing:
            self._missing.remove(member)
            self._complete += int(complete)

    def suffice(self) -> bool:
        return self._complete >= (self.needed if self._missing else 1)

    def may_suffice(self, coordinator: Coordinator) -> bool:
        """True if they would suffice once every replica that can be reached has stored the write."""
        usable = 0
        for member in self._missing:
            usable += int(coordinator.peers.usable(member))
        return self._complete + usable >= (self.needed if usable < len(self._missing) else 1)


def witnesses_of(
    coordinator: Coordinator, request: PutRequest, bucket: BucketView, placement: Placement, key: bytes, w: int
) -> Witnesses | None:
    """The count for `request`, which `needs_replica`; None if its own quorum already ensures that."""
    if request.strict or bucket.is_strict(placement):
        return None
    if is_removal(request):
        witnesses = Witnesses(coordinator, placement, key, overlap(len(placement.replicas), bucket.w, w))
        if witnesses.may_suffice(coordinator) or not _holds_value(coordinator, key):
            return witnesses
        return Witnesses(coordinator, placement, key, 1)
    # One replica is enough for a value that expires: what it misses stays as a sibling, and nothing deleted returns.
    if placement.coordinates and not coordinator.filling.holds_back(key[0] << 8 | key[1], bucket.scheme):
        return None
    return Witnesses(coordinator, placement, key, 1)


def _holds_value(coordinator: Coordinator, key: bytes) -> bool:
    try:
        record = coordinator.storage.records.previous(key)[0]
    except StorageError:
        return False
    return got(record, 0, coordinator.ports.clock.wall_ms()).found
