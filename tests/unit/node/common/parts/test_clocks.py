"""A node whose clock is far from those of the majority serves nothing, so it expires no lock early."""

from __future__ import annotations

import pytest

from quorate.base.options import NodeOptions
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.values.elements.changes import IF_ABSENT
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster

HOUR_MS = 3_600_000
KEYS = [b"lock%d" % number for number in range(12)]


def started_cluster(size: int = 3) -> SmallCluster:
    options = NodeOptions(clock_check_interval_ms=250)
    cluster = SmallCluster(
        size, defaults=BucketProperties(n=min(size, 3), conflicts="none", strict=True), options=options
    )
    cluster.world.run(500)
    return cluster


def take_locks(cluster: SmallCluster, node: int) -> list[bool]:
    def take(key: bytes) -> bool:
        request = PutRequest(b"b", key, b"holder", ttl_ms=600_000, condition=IF_ABSENT)
        return cluster.call(lambda reply: cluster.nodes[node].put(request, reply)).done

    return [take(key) for key in KEYS]


def serving_nodes(cluster: SmallCluster) -> list[int]:
    return [number for number, node in cluster.nodes.items() if node.serves]


@pytest.mark.parametrize("skew_ms", [HOUR_MS, -HOUR_MS])
def test_locks_keep_their_holders_while_one_nodes_clock_is_wrong(skew_ms: int) -> None:
    cluster = started_cluster()
    assert all(take_locks(cluster, 1))
    cluster.ports[3].skew_ms = skew_ms
    cluster.world.run(300)
    assert not any(take_locks(cluster, 2))
    cluster.world.run(20_000)
    assert serving_nodes(cluster) == [1, 2]
    assert ["clock" in node.admin.inspection.report()["reason"] for node in cluster.nodes.values()] == [
        False,
        False,
        True,
    ]
    assert "clock" in cluster.nodes[3].lacking()

    cluster.ports[3].skew_ms = 0
    cluster.world.run(300)
    assert serving_nodes(cluster) == [1, 2, 3]
    assert not any(take_locks(cluster, 3))


@pytest.mark.parametrize("away", [[1], [1, 2]])
def test_a_node_with_a_wrong_clock_keeps_refusing_requests_while_its_peers_restart(away: list[int]) -> None:
    cluster = started_cluster()
    cluster.ports[3].skew_ms = HOUR_MS
    cluster.world.run(300)
    for number in away:
        cluster.kill(number)
    cluster.world.run(3_000)
    assert not cluster.nodes[3].serves
    cluster.ports[3].skew_ms = 0
    cluster.come_back(*away[1:])
    cluster.world.run(3_000)
    assert cluster.nodes[3].serves


def test_a_node_that_starts_with_a_wrong_clock_stops_serving_once_it_connects_to_its_peers() -> None:
    cluster = started_cluster()
    cluster.kill(3)
    cluster.ports[3].skew_ms = HOUR_MS
    cluster.join(3)
    cluster.world.run(20)
    assert serving_nodes(cluster) == [1, 2]


@pytest.mark.parametrize(
    ("skews_ms", "reporting"),
    [
        ([0, 0, 500], 0),
        ([0, 0, 50_000], 1),
        ([HOUR_MS, HOUR_MS, HOUR_MS], 0),
        ([0, HOUR_MS], 2),
        ([0, HOUR_MS, 2 * HOUR_MS], 3),
        ([0, 0, HOUR_MS, HOUR_MS], 4),
    ],
)
def test_all_nodes_keep_serving_unless_a_majority_agrees_which_clock_is_wrong(
    skews_ms: list[int], reporting: int
) -> None:
    cluster = started_cluster(len(skews_ms))
    for number, skew_ms in enumerate(skews_ms, start=1):
        cluster.ports[number].skew_ms = skew_ms
    cluster.world.run(30_000)
    assert serving_nodes(cluster) == list(cluster.nodes)
    assert sum("clock" in node.admin.inspection.report()["reason"] for node in cluster.nodes.values()) == reporting


@pytest.mark.parametrize("wrong", [1, 2])
def test_the_clocks_of_hosts_with_equal_names_in_two_regions_count_separately(wrong):
    names = ["a.1", "a.2", "b.1", "b.2"]
    cluster = SmallCluster(4, regions=("eu", "us"), names=names, options=NodeOptions(clock_check_interval_ms=250))
    cluster.ports[wrong].skew_ms = HOUR_MS
    cluster.world.run(5_000)
    assert serving_nodes(cluster) == [one for one in cluster.nodes if one != wrong]
