"""Helpers that delete keys in small clusters, and run tombstone sweeps on demand."""

from quorate.base.options import NodeOptions
from quorate.dynamo.requests import GetResult, PutResult
from quorate.net.waits import run
from tests.support.clusters.small_cluster import SmallCluster

QUIET_MS = 10_000
OPTIONS = NodeOptions(collect_quiet_ms=QUIET_MS, anti_entropy_interval_ms=0)
GRACE_HOURS = OPTIONS.grace_ms / 3_600_000


def sweep(cluster: SmallCluster, *numbers: int) -> None:
    """Let these nodes, or all running ones, sweep once. The tombstones that they confirm are not collected yet."""
    ended: list[None] = []
    swept = [number for number in numbers or cluster.nodes if cluster.ports[number].alive]
    for number in swept:
        run(cluster.nodes[number].upkeep.sweep.sweep_once(), ended.append)
    cluster.world.run(1_000)
    assert len(ended) == len(swept), "a pass comes to its end"


def collect_tombstones(cluster: SmallCluster, *numbers: int) -> None:
    sweep(cluster, *numbers)
    cluster.world.run(QUIET_MS + 1_000)


def put_and_delete(cluster: SmallCluster, key: bytes = b"k") -> list[int]:
    """Put and delete a key. Returns its replicas, with the collecting one first."""
    assert isinstance(cluster.put(1, key, b"v"), PutResult)
    read = cluster.get(1, key, r=3)
    assert isinstance(read, GetResult)
    assert isinstance(cluster.delete(1, key, read.context), PutResult)
    cluster.world.run(100)
    return cluster.preference_list(key)[0]


def is_gone_everywhere(cluster: SmallCluster, key: bytes = b"k") -> bool:
    return cluster.bodies(key) == [None] * len(cluster.nodes)


def lose_hints(cluster: SmallCluster, number: int) -> None:
    """Delete all hints that this node holds."""
    hints = cluster.nodes[number].storage.hints
    for home in list(hints.backlog_by_replica):
        for stored_key, stored in hints.page(home, b"", 1_000_000):
            hints.remove_if_unchanged(stored_key, stored)
    cluster.nodes[number].storage.commits.flush()
