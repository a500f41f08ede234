"""A cluster whose keys are all in one replica group."""

from typing import Any

from tests.support.clusters.transaction_cluster import TransactionCluster

GROUP = (1, 2, 3)


def group_cluster(size: int = 3, **more: Any) -> TransactionCluster:
    """Return a cluster that has finished its startup repair, and in which node 1 leads the replica group."""
    cluster = TransactionCluster(size, anti_entropy=True, **more)
    for node in cluster.nodes:
        cluster.server(node)  # A new front end registers its subscriptions.
    cluster.world.run(3_000)
    assert cluster.client(1).call("MSET", "b:x", 0, "c:y", 0) == b"OK"
    cluster.world.run(3_000)
    cluster.sent.clear()
    return cluster


def leaders_of(cluster: TransactionCluster) -> list[int]:
    """Return the running nodes that act as the leader of `GROUP`."""
    groups = {number: cluster.nodes[number].consensus.groups.groups.get(GROUP) for number in cluster.running()}
    return [number for number, group in groups.items() if group is not None and group.leader is not None]


def read_both_keys(cluster: TransactionCluster, node: int) -> Any:
    return cluster.client(node).call("MGET", "b:x", "c:y")
