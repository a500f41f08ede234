"""Chooses the members for a question about all partitions, so that it does not wait for a sick or far host."""

from collections.abc import Sequence

from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.view import BucketView, ClusterView


def needed_members(view: ClusterView, peers: Peers, buckets: Sequence[BucketView]) -> list[int]:
    """Return the other usable members, but none that is demoted if the rest can serve all reads of `buckets`."""
    usable = list(filter(peers.usable, view.other_numbers))
    healthy = [member for member in usable if member not in peers.detector.demoted]
    return healthy if healthy != usable and have_read_quorums(view, peers, healthy, buckets) else usable


def have_read_quorums(view: ClusterView, peers: Peers, others: list[int], buckets: Sequence[BucketView]) -> bool:
    """True if this node and `others` are r replicas of each partition of `buckets`, or all that it has."""
    members = set(filter(peers.usable, [peers.own_number, *others]))
    return all(
        len(members.intersection(placement.read_replicas)) >= min(bucket.r, len(placement.read_replicas))
        for bucket in buckets
        for placement in view.partitions_by_placement(bucket.scheme)
    )
