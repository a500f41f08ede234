"""Common steps of scenarios on a cluster in virtual time."""

from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Record
from quorate.interface.membership import Join
from quorate.interface.store import Admin
from tests.support.clusters.exchange_cluster import stored_key
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster


def configure_bucket(cluster: SmallCluster, bucket: bytes = b"b", **changes: str) -> Admin:
    """Change properties of a bucket through n1."""
    reply = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(bucket, changes, reply))
    assert isinstance(reply, Admin), reply
    return reply


def add_members(cluster: MembershipCluster, *numbers: int) -> None:
    """Let these nodes join, one after the other."""
    for number in numbers:
        cluster.wait_to_join(number)
        cluster.begin(1, Join(f"n{number}"))
        cluster.until_steady()


def isolate(cluster: SmallCluster, *nodes: int) -> None:
    """Cut each of these nodes off from all others."""
    for node in nodes:
        for other in set(cluster.nodes) - {node}:
            cluster.cut(node, other)


def third_replica_of(cluster: SmallCluster) -> int:
    """The third replica of the keys with the tag `{k}`."""
    return cluster.preference_list(b"{k}")[0][2]


def record_at(cluster: SmallCluster, node: int, key: bytes) -> Record | None:
    """The node's own copy of a key of the bucket `b`."""
    return cluster.nodes[node].storage.records.previous(stored_key(cluster, key)).record


def add_sibling(cluster: SmallCluster, node: int, value: bytes) -> None:
    """Put a sibling under the key `k` with the empty context, and let it reach the replicas."""
    assert isinstance(cluster.put(node, b"k", value, EMPTY_CONTEXT), PutResult)
    cluster.world.run(100)


def read_and_delete(cluster: SmallCluster, node: int, key: bytes, r: int = 0) -> None:
    """Delete a key with the context of a read."""
    read = cluster.get(node, key, r)
    assert isinstance(read, GetResult)
    assert isinstance(cluster.delete(node, key, read.context), PutResult)
