"""Small clusters in which a node comes back with an empty disk."""

from quorate.base.ports import Space
from quorate.dynamo.requests import PutResult
from quorate.dynamo.store.bootstrap import BOOTSTRAP_KEY
from tests.support.clusters.small_cluster import SmallCluster

KEYS = [b"k%d" % index for index in range(20)]


def cluster_with_data(size: int = 3, **more: object) -> SmallCluster:
    cluster = SmallCluster(size=size, anti_entropy=True, **more)  # type: ignore[arg-type]
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"v-" + key), PutResult)
    cluster.world.run(100)
    return cluster


def filled(cluster: SmallCluster, number: int) -> bool:
    """Return whether the node has finished its bootstrap."""
    return not cluster.nodes[number].bootstrap.partitions


def restart_with_empty_disk(cluster: SmallCluster, number: int) -> None:
    cluster.wipe(number)
    cluster.join(number)
    cluster.world.run(10)  # The node receives the buckets' properties.


def is_marked_as_filling(cluster: SmallCluster, number: int) -> bool:
    """Return whether the disk records that the node is being filled."""
    return (Space.META, BOOTSTRAP_KEY) in cluster.engines[number].data


def until_filled(cluster: SmallCluster, number: int, limit_ms: float = 20_000) -> float:
    """Wait until the node is filled, and return the milliseconds that it took."""
    begin_ms = cluster.world.now_ms
    while not filled(cluster, number):
        cluster.world.run(10)
        assert cluster.world.now_ms - begin_ms < limit_ms, "a node is filled in the end"
    return cluster.world.now_ms - begin_ms


def trees_equal(cluster: SmallCluster) -> bool:
    """Return whether all replicas of every partition have the same root, for every n."""
    nodes = cluster.nodes.values()
    for n in cluster.nodes[1].storage.trees.schemes():
        for partition in range(cluster.ring.partitions):
            roots = [
                node.storage.trees.root(partition, n)
                for node in nodes
                if node.view.placements_of(n)[partition].stores and node.storage.trees.ready(partition, n)
            ]
            assert len(roots) == min(n, len(cluster.nodes)), "every tree is ready"
            if len(set(roots)) > 1:
                return False
    return True


def set_bucket(cluster: SmallCluster, bucket: bytes, **changes: str) -> None:
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(bucket, changes, reply))
    cluster.world.run(100)


def fill_disks(cluster: SmallCluster, *numbers: int) -> None:
    for number in numbers:
        cluster.engines[number].free = 0.01
    cluster.world.run(3_000)
    assert all(cluster.nodes[number].read_only_mode.reason for number in numbers)
