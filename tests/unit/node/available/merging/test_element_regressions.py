"""Regression tests for ways in which acknowledged writes of elements could be lost or doubled."""

from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.values.elements.changes import ADD, ASSIGN, CLEAR, IF_GREATER, Change
from quorate.values.elements.elements import EXPIRY, SET, SORTED_SET, encode_score
from quorate.values.requests import ChangeElements, PutRequest
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.element_changes import (
    TIMEOUT_MS,
    add_member,
    assert_equal_copies,
    change_elements,
    increment,
    read_value,
    remove_member,
    stored_record,
    write_while_cut_off,
)


def write_concurrently(cluster: SmallCluster, node: int, *requests: tuple[Change, ...]) -> list[Any]:
    """Send several requests at once. All but the first wait, and are then applied as one write."""
    results: list[Any] = []
    for changes in requests:
        cluster.coordinate(node, ChangeElements(b"b", b"k", changes), results.append, TIMEOUT_MS)
    cluster.world.run(100)
    assert len(results) == len(requests)
    return results


def test_a_two_round_increment_keeps_earlier_increments() -> None:
    """The first round has already replaced the coordinator's partial sum on all nodes, so the second round must keep
    it."""
    cluster = SmallCluster()
    for _ in range(5):
        change_elements(cluster, 1, increment())
    write_while_cut_off(cluster, 1, increment())
    assert change_elements(cluster, 1, increment()) == [7]
    assert read_value(cluster, 2) == b"7"
    assert_equal_copies(cluster)


def test_a_missed_write_can_make_a_conditional_write_fail_without_effect() -> None:
    cluster = SmallCluster()
    change_elements(cluster, 1, Change(ADD, SORTED_SET + b"m", encode_score(3.0)))
    write_while_cut_off(cluster, 1, Change(ADD, SORTED_SET + b"m", encode_score(10.0)))
    assert change_elements(cluster, 1, Change(ASSIGN, SORTED_SET + b"m", encode_score(5), IF_GREATER)) == [None]
    assert read_value(cluster) == {b"m": 13.0}
    assert_equal_copies(cluster)


def test_a_set_keeps_its_ttl_if_an_outdated_coordinator_seems_to_empty_it() -> None:
    cluster = SmallCluster()
    expiry_ms = cluster.ports[1].wall_ms() + 10_000
    change_elements(cluster, 1, add_member(b"x"), Change(ASSIGN, EXPIRY, expiry_ms))
    write_while_cut_off(cluster, 1, add_member(b"y"))
    assert change_elements(cluster, 1, remove_member(b"x")) == [1]
    assert read_value(cluster) == {b"y": None}
    cluster.world.run(10_000)
    assert read_value(cluster) is None
    assert_equal_copies(cluster)


def test_a_refused_replacement_among_combined_writes_does_not_clear_the_collection() -> None:
    cluster = SmallCluster(options=NodeOptions(page_fanout=0))
    change_elements(cluster, 1, *[add_member(b"%d" % number) for number in range(10)])
    too_large = (Change(CLEAR, SET), *[add_member(b"%060000d" % number) for number in range(200)])
    results = write_concurrently(cluster, 1, (add_member(b"a"),), too_large, (add_member(b"b"),))
    assert [isinstance(result, Failure) for result in results] == [False, True, False]
    assert set(read_value(cluster)) == {b"a", b"b", *[b"%d" % number for number in range(10)]}


@pytest.mark.extended
def test_the_record_of_a_frequently_incremented_counter_stays_small() -> None:
    """Three coordinators learn of each other's increments all the time."""
    cluster = SmallCluster()
    results: list[Any] = []
    for _ in range(50):
        for node in (1, 2, 3):
            cluster.coordinate(node, ChangeElements(b"b", b"k", (increment(),)), results.append, TIMEOUT_MS)
        cluster.world.run(20)
    cluster.world.run(100)
    assert len(results) == 150
    numbers = [result.outcomes[0] for result in results if not isinstance(result, Failure)]
    assert len(set(numbers)) == len(numbers) >= 147  # Only the first three race. Then they take turns.
    assert read_value(cluster) == b"150"
    assert len(stored_record(cluster).clock) == 3
    assert len(stored_record(cluster).elements) <= 6


def test_a_counter_sum_that_peers_could_not_decode_is_refused() -> None:
    """Two nodes' increments cancel out, so the total stays small while each node's part grows."""
    cluster = SmallCluster()
    large = 2**63 - 1
    assert change_elements(cluster, 1, increment(large)) == [large]
    assert change_elements(cluster, 2, increment(-large)) == [0]
    assert change_elements(cluster, 1, increment(large)) == Failure("caller", "increment or decrement would overflow")
    assert change_elements(cluster, 2, increment(5)) == [5]
    assert read_value(cluster, 3) == b"5"


@pytest.mark.parametrize("gap_ms", range(4))
def test_an_increment_survives_overtaking_the_put_that_it_builds_on(gap_ms: int) -> None:
    """INCR overtakes SET, as can happen when writes are resent after a ring change. The second round of the SET must
    not erase the increment."""
    cluster = SmallCluster()
    results: list[Any] = []
    cluster.delay_ms = {2: 6, 3: 6}
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"5"), results.append)
    cluster.world.run(gap_ms)
    cluster.delay_ms.clear()
    cluster.coordinate(1, ChangeElements(b"b", b"k", (increment(),)), results.append, TIMEOUT_MS)
    cluster.world.run(100)
    assert sorted(result.outcomes for result in results) == [(), (6,)]
    assert [read_value(cluster, node) for node in cluster.nodes] == [b"6"] * 3


@pytest.mark.parametrize("gap_ms", range(4))
def test_an_increment_survives_a_concurrent_put_that_is_rewritten_with_a_later_timestamp(gap_ms: int) -> None:
    """Node 1 has missed a value from a clock that is ahead, so its SET is rewritten with a later timestamp."""
    cluster = SmallCluster()
    cluster.ports[2].skew_ms = 1_000
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    cluster.put(2, b"k", b"100")
    cluster.heal(introduced=True)
    results: list[Any] = []
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"5"), results.append)
    cluster.world.run(gap_ms)
    cluster.coordinate(1, ChangeElements(b"b", b"k", (increment(),)), results.append, TIMEOUT_MS)
    cluster.world.run(100)
    assert not [result for result in results if isinstance(result, Failure)]
    assert [read_value(cluster, node) for node in cluster.nodes] == [b"6"] * 3
