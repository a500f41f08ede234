"""Functions that change the `conflicts` property of a bucket in a small cluster."""

from typing import Any

from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.transition import Stage
from quorate.interface.store import Admin
from quorate.net.messages import PeerMessage
from quorate.node.common.buckets.messages import LeavesAsk
from quorate.replica.tombstones.messages import HoldsAsk
from quorate.values.elements.changes import ADD, Change
from quorate.values.elements.elements import COUNTER
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster, pass_on


def stall_conversions(cluster: MembershipCluster) -> None:
    """Keep every member from finishing its conversion scan, until `resume_conversions`."""

    def drop_holds_asks(cluster: SmallCluster, sender: int, target: int, message: PeerMessage) -> None:
        if not isinstance(message, HoldsAsk | LeavesAsk):
            cluster.send_on_link(sender, target, message)

    cluster.interceptor = drop_holds_asks


def resume_conversions(cluster: MembershipCluster) -> None:
    cluster.interceptor = pass_on


def begin_conversion(
    cluster: MembershipCluster, node: int, conflicts: str, bucket: bytes = b"b", **more: str
) -> list[Any]:
    replies: list[Any] = []
    changes = {"conflicts": conflicts, "drop_siblings": "true", **more}
    cluster.nodes[node].admin.set_bucket(bucket, changes, replies.append)
    return replies


def request_conversion(cluster: MembershipCluster, node: int, conflicts: str, bucket: bytes = b"b", **more: str) -> Any:
    """Ask a node to change `conflicts`, and return its reply."""
    replies = begin_conversion(cluster, node, conflicts, bucket, **more)
    cluster.run_until(lambda: bool(replies), "the change is answered", step_ms=1)
    return replies[0]


def convert_bucket(cluster: MembershipCluster, conflicts: str, bucket: bytes = b"b") -> None:
    """Change `conflicts`, and check that all running nodes have the new setting."""
    result = request_conversion(cluster, cluster.running()[0], conflicts, bucket)
    assert isinstance(result, Admin) and "becomes" not in result.document, result
    assert {conflicts_at(cluster, number) for number in cluster.running()} == {conflicts}


def conflicts_at(cluster: MembershipCluster, node: int) -> str:
    return cluster.nodes[node].view.bucket(b"b").properties.conflicts


def last_value(cluster: MembershipCluster, node: int, key: bytes) -> bytes | None:
    result = cluster.get(node, key)
    assert isinstance(result, GetResult), result
    return result.siblings[-1].value if result.siblings else None


def put_value_beside_tombstone(cluster: MembershipCluster, key: bytes, **more: Any) -> None:
    old = cluster.put(1, key, b"old")
    assert isinstance(old, PutResult)
    cluster.put(1, key, b"new", old.context, **more)
    cluster.world.run(5)
    cluster.delete(1, key, old.context)
    cluster.world.run(5)


def converted_cluster(size: int = 3, conflicts: str = "siblings", **more: Any) -> MembershipCluster:
    cluster = MembershipCluster(size, **more)
    cluster.world.run(3_000)
    convert_bucket(cluster, conflicts)
    return cluster


def add(amount: int) -> tuple[Change, ...]:
    """Return the changes that add `amount` to a counter."""
    return (Change(ADD, COUNTER, amount),)


def cluster_with_stalled_plan(size: int = 5, conflicts: str = "siblings", **more: Any) -> MembershipCluster:
    """A cluster with a plan that lasts until `resume_conversions`."""
    cluster = converted_cluster(size, conflicts, **more)
    cluster.put(1, b"k", b"v", bucket=b"other")
    stall_conversions(cluster)
    begin_conversion(cluster, 1, "lww", b"other")
    cluster.until_stage(Stage.READ_OLD)
    cluster.world.run(50)
    return cluster
