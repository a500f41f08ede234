"""Nodes measure how far other regions are behind theirs."""

from typing import Any

import pytest

from quorate.cli.inspection.problems import problems_of
from tests.support.clusters.small_cluster import SmallCluster

EU, US, AP = (1, 4, 7), (2, 5, 8), (3, 6, 9)


def regions_of(cluster: SmallCluster, node: int = 1) -> dict[str, dict[str, Any]]:
    """Return the lag of each region, as the cluster's status reports it."""
    document = cluster.call(cluster.nodes[node].admin.inspection.status).document
    return {found["region"]: found for found in document["regions"]}


def cut_off_us(cluster: SmallCluster) -> None:
    for one in US:
        for other in (*EU, *AP):
            cluster.cut(one, other)


def with_distant_region() -> SmallCluster:
    """Three regions. Every message from and to a node in us takes 80 ms."""
    cluster = SmallCluster(9, regions=["eu", "us", "ap"])
    cut_off_us(cluster)
    cluster.delay_ms = dict.fromkeys(US, 80)
    cluster.heal()
    cluster.world.run(5_000)
    return cluster


@pytest.mark.extended
@pytest.mark.parametrize(("nodes", "warnings"), [(5, 1), (6, 0)])
def test_status_warns_of_a_region_that_is_too_small_to_store_data(nodes: int, warnings: int) -> None:
    cluster = SmallCluster(nodes, regions=["eu", "us"])
    problems = problems_of(cluster.call(cluster.nodes[1].admin.inspection.status))
    assert [line.split()[0] for line in problems if "Add nodes" in line] == ["us"] * warnings


@pytest.mark.extended
def test_a_regions_lag_includes_the_one_way_latency_to_it() -> None:
    cluster = with_distant_region()
    for index in range(40):
        cluster.put(EU[index % 3], b"key%d" % index, b"value")
    cluster.world.run(1_000)
    found = regions_of(cluster)
    assert (found["us"]["nodes"], found["us"]["up"]) == (3, 3)
    assert 240 <= found["us"]["behind"]["eu"]["delay_ms"] < 250, "80 ms there, and 160 ms among the replicas of us"
    assert found["ap"]["behind"]["eu"]["delay_ms"] < 10
    assert found["us"]["behind"]["ap"] == {"delay_ms": None, "hints": 0, "hints_s": 0.0}, "ap has written nothing"


@pytest.mark.extended
def test_writes_that_wait_for_a_region_are_counted_with_their_age() -> None:
    cluster = SmallCluster(9, regions=["eu", "us", "ap"])
    cluster.put(EU[0], b"key", b"value")
    cut_off_us(cluster)
    cluster.put(EU[0], b"key", b"value")
    cluster.world.run(20_000)
    cluster.put(EU[0], b"other", b"value")
    behind = regions_of(cluster)["us"]["behind"]["eu"]
    assert behind["hints"] == 2 and 20 <= behind["hints_s"] < 21
    assert regions_of(cluster)["us"]["up"] == 0, "as eu sees it"
    cluster.heal()
    cluster.world.run(5_000)
    assert regions_of(cluster)["us"]["behind"]["eu"]["hints"] == 0


def test_status_mentions_no_region_if_there_is_only_one() -> None:
    cluster = SmallCluster(3)
    document = cluster.call(cluster.nodes[1].admin.inspection.status).document
    assert "region" not in repr(document)
