"""One node coordinates all changes of a typed value while it is usable, so replies are unique and rounds are few."""

from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.values.requests import ChangeElements
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.element_changes import add_member, assert_equal_copies, increment_through, read_value


def test_concurrent_increments_each_return_a_different_number() -> None:
    cluster = SmallCluster()
    assert sorted(increment_through(cluster, *[1, 2, 3] * 20)) == list(range(1, 61))
    assert cluster.counter("cell_writes_in_two_rounds") == 0
    assert_equal_copies(cluster)


@pytest.mark.parametrize("nodes", [3, 5])
def test_another_replica_coordinates_increments_when_the_first_one_fails(nodes: int) -> None:
    cluster = SmallCluster(size=nodes)
    first, *others = cluster.preference_list(b"k")[0]
    assert increment_through(cluster, *others) in ([1, 2], [2, 1])
    cluster.kill(first)
    assert sorted(increment_through(cluster, *others * 5)) == list(range(3, 13))
    cluster.come_back(first)
    cluster.world.run(1_000)
    assert increment_through(cluster, first) == [13]
    assert_equal_copies(cluster)


def test_both_sides_of_a_partition_accept_element_writes_when_the_first_replica_is_cut_off() -> None:
    cluster = SmallCluster()
    first, *others = cluster.preference_list(b"k")[0]
    for other in others:
        cluster.cut(first, other)
    assert sorted(increment_through(cluster, *others * 2)) == [1, 2, 3, 4]
    results: list[Any] = []
    cluster.nodes[first].put(ChangeElements(b"b", b"k", (add_member(b"m"),), w=1), results.append)
    cluster.world.run(100)
    assert not isinstance(results[0], Failure)
    cluster.heal(introduced=True)
    cluster.world.run(1_000)
    assert read_value(cluster) == {b"m": None}
    assert_equal_copies(cluster)
