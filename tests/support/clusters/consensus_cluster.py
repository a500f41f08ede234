"""Reads, writes and faults for small clusters with `conflicts=none` buckets."""

from collections.abc import Iterable, Sequence
from typing import Any

from quorate.dynamo.requests import GetResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.replica.consensus.messages import Accept, Prepare
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import Rule, SmallCluster, messages_to
from tests.support.protocols.writes import make_write


def consensus_cluster(size: int, **more: Any) -> SmallCluster:
    """A cluster whose buckets have `conflicts=none` and a replica on every node."""
    quorum = size // 2 + 1
    return SmallCluster(
        size, defaults=BucketProperties(n=size, r=quorum, w=quorum, conflicts="none", strict=True, **more)
    )


def proposals_to(*nodes: int) -> Rule:
    """Select a leader's messages to these nodes."""
    return messages_to(nodes, Prepare | Accept)


def put(cluster: SmallCluster, node: int, value: bytes = b"", **more: Any) -> Any:
    return cluster.call(lambda reply: cluster.nodes[node].put(make_write(b"b", b"k", value, **more), reply))


def read_values(cluster: SmallCluster, node: int) -> Any:
    result = cluster.get(node, b"k")
    return [sibling.value for sibling in result.siblings] if isinstance(result, GetResult) else result


def cut_off(cluster: MembershipCluster, side: Sequence[int]) -> None:
    cluster.isolate(*side)
    cluster.world.run(10)


def kill_and_wait(cluster: MembershipCluster, numbers: Iterable[int]) -> None:
    for number in numbers:
        cluster.kill(number)
    cluster.world.run(3_000)
