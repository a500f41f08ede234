"""Finds the members of this node's region that can answer a *local read* of a `conflicts=none` bucket.

They are the region's non-voting copies or, if several regions vote together, its own voters. A region that decides
alone needs no local reads. During a plan, the members come from the side that is read, so they have the data.

The result is a `BucketView` with those members as its replicas, and r=1. Gets, listings and index queries then run as
usual.
"""

from msgspec.structs import replace

from quorate.base.keyspace import ALL_BUCKETS
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.schemes import TOGETHER, Scheme, is_copied, placement_partition
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.metadata.placement.regions import RegionalLists
from quorate.metadata.view import NodeView


class LocalCopies:
    """Builds the views for local reads on first use, and keeps them until keys move."""

    def __init__(self, self_number: int, view: NodeView) -> None:
        self._self_number = self_number
        self._view = view
        self._ring_version = view.version
        self._views: dict[Scheme, BucketView | None] = {}
        self._voters: dict[Scheme, frozenset[int]] = {}

    def view_of(self, bucket: BucketView) -> BucketView | None:
        """Return the replicas for local reads of `bucket`, or None if they are ordinary reads at this node.

        Buckets that are placed alike share the result, so take their other properties from `bucket`.
        """
        view = self._view
        if not (view.has_regions and bucket.uses_consensus and view.is_member):
            return None
        self._forget_if_moved()
        if bucket.scheme not in self._views:
            self._views[bucket.scheme] = self._build_view(bucket)
        return self._views[bucket.scheme]

    def covers(self, name: bytes) -> bool:
        """True if this region can read the bucket locally. For `ALL_BUCKETS`, that must hold for all that have
        `conflicts=none`."""
        buckets = self._consensus_buckets(name) if self._view.has_regions else []
        return bool(buckets) and all(self.view_of(bucket) is not None for bucket in buckets)

    def is_enabled(self, name: bytes) -> bool:
        """Like `covers`, but the property `local_reads` must not be false."""
        return self.covers(name) and all(
            one.properties.local_reads is not False for one in self._consensus_buckets(name)
        )

    def voters_of(self, name: bytes) -> set[frozenset[int]]:
        """Return the members that vote on the bucket's writes. `ALL_BUCKETS` may have several such sets."""
        self._forget_if_moved()
        buckets = self._consensus_buckets(name)
        for bucket in buckets:
            if bucket.scheme not in self._voters:
                voters = [member for placement in bucket.placements for member in placement.read_replicas]
                self._voters[bucket.scheme] = frozenset(voters)
        return {self._voters[bucket.scheme] for bucket in buckets}

    def _forget_if_moved(self) -> None:
        if not self._view.is_placed_as_in(self._ring_version):
            self._ring_version = self._view.version
            self._views = {}
            self._voters = {}

    def _consensus_buckets(self, name: bytes) -> list[BucketView]:
        view = self._view
        buckets = [view.bucket(DEFAULTS), *view.named().values()] if name == ALL_BUCKETS else [view.bucket(name)]
        return [bucket for bucket in buckets if bucket.uses_consensus]

    def _build_view(self, bucket: BucketView) -> BucketView | None:
        view = self._view
        quorum = view.read_quorums_of(bucket.scheme)[0]
        lists = RegionalLists(view.read_ring, view.regions)
        if quorum.regions & TOGETHER:
            regions = lists.storing_regions(quorum.n, quorum.regions)
        else:
            regions = lists.copy_regions(quorum.n, quorum.regions) if is_copied(bucket.scheme) else []
        if view.region is None or view.region not in regions:
            return None
        count = view.ring.partitions
        own = lists.of(view.region)
        holders = [own.replicas(placement_partition(quorum.pinned_to, at, count), quorum.n) for at in range(count)]
        placements = {one: Placement(self._self_number, one, one, ()) for one in dict.fromkeys(holders)}
        read = replace(quorum, r=1)
        local = BucketView(replace(bucket.properties, r=1), read, read, [placements[one] for one in holders])
        local.scheme = bucket.scheme
        return local
