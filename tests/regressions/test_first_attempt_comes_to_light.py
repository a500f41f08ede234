"""An attempt at a write appeared after the write had been deleted.

A node stored a write and was cut off before the others heard of it. The client retried
through another node, and later deleted the value. When the first node was back, the value was there again: its
event was unknown to the delete.
"""

from __future__ import annotations

import pytest

from quorate.core.store import Failure, PutRequest, PutResult
from tests.unit.small_cluster import SmallCluster

OPERATION = 7


def retried_elsewhere() -> SmallCluster:
    """Node 3 has stored `one` and is cut off; `one` was written once more through node 1."""
    cluster = SmallCluster()
    cluster.put(1, b"k", b"before")
    cluster.delay_ms[3] = 50
    cluster.nodes[3].put(PutRequest(b"b", b"k", b"one", operation=OPERATION), lambda _: None)
    cluster.world.run(5)
    cluster.cut(3, 1)
    cluster.cut(3, 2)
    del cluster.delay_ms[3]
    cluster.world.run(2_000)
    assert cluster.values(3, b"k", r=1) == [b"one"]
    assert cluster.values(1, b"k") == [b"before"]
    assert isinstance(cluster.put(1, b"k", b"one", operation=OPERATION, repeated=True), PutResult)
    return cluster


@pytest.mark.parametrize("later", [None, b"two"])
@pytest.mark.parametrize("node", [1, 2])
def test_what_replaced_a_retried_write_has_replaced_all_attempts(later: bytes | None, node: int) -> None:
    cluster = retried_elsewhere()
    assert isinstance(cluster.put(node, b"k", later or b"", delete=later is None), PutResult)
    cluster.heal()
    cluster.world.run(5_000)
    for reader in (1, 2, 3):
        assert cluster.values(reader, b"k", r=3) == ([later] if later else [])


def test_a_late_retry_does_not_bring_a_deleted_value_back() -> None:
    cluster = SmallCluster()
    written = cluster.put(1, b"k", b"one", operation=OPERATION)
    assert isinstance(written, PutResult)
    assert isinstance(cluster.delete(2, b"k", None), PutResult)
    again = cluster.put(3, b"k", b"one", operation=OPERATION, repeated=True)
    assert isinstance(again, PutResult)
    assert cluster.values(1, b"k", r=3) == []
    assert isinstance(cluster.put(1, b"k", b"two", again.context), PutResult)
    assert cluster.values(2, b"k", r=3) == [b"two"]


def test_the_id_of_a_deleted_write_is_refused_for_another() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"one", operation=OPERATION)
    cluster.delete(2, b"k", None)
    refused = cluster.put(3, b"k", b"two", operation=OPERATION)
    assert isinstance(refused, Failure) and refused.kind == "caller" and "operation id" in refused.message


@pytest.mark.parametrize("later", [None, b"two"])
def test_a_coordinator_that_missed_the_retry_is_told_that_it_ended(later: bytes | None) -> None:
    cluster = SmallCluster(5)
    (first, second, third), (fallback, other) = cluster.preference_list(b"k")
    cluster.delay_ms[third] = 50
    cluster.nodes[third].put(PutRequest(b"b", b"k", b"one", operation=OPERATION), lambda _: None)
    cluster.world.run(5)
    for member in (first, second, fallback, other):
        cluster.cut(third, member)
    for member in (first, fallback, other):
        cluster.cut(second, member)
    del cluster.delay_ms[third]
    assert isinstance(cluster.put(first, b"k", b"one", operation=OPERATION, repeated=True, age_ms=10), PutResult)
    cluster.kill(fallback)
    cluster.kill(other)
    cluster.cut_links -= {(first, second), (second, first)}
    cluster.connect(first, second)
    cluster.world.run(2_000)
    assert isinstance(cluster.put(second, b"k", later or b"", delete=later is None), PutResult)
    assert cluster.counter("puts_in_two_rounds") == 1
    cluster.heal()
    cluster.come_back(fallback, other)
    cluster.world.run(5_000)
    for reader in (first, second, third):
        assert cluster.values(reader, b"k", r=3) == ([later] if later else [])


@pytest.mark.parametrize("later", [None, b"two"])
def test_a_first_attempt_that_is_late_does_not_undo_what_came_after_its_retry(later: bytes | None) -> None:
    """It hears of the later write in its first round, and must not replace that in its second."""
    cluster = SmallCluster()
    cluster.put(1, b"k", b"before", w=3)
    cluster.delay_ms[1] = 30
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"one", operation=OPERATION, timeout_ms=125), lambda _: None)
    cluster.world.run(3)
    assert isinstance(cluster.put(2, b"k", b"one", operation=OPERATION, repeated=True), PutResult)
    assert isinstance(cluster.put(2, b"k", later or b"", delete=later is None), PutResult)
    cluster.world.run(3_000)
    assert [cluster.values(node, b"k", r=3) for node in (1, 2, 3)] == [[later] if later else []] * 3


@pytest.mark.parametrize("later", [None, b"two"])
def test_the_context_of_a_delete_tells_which_writes_have_ended(later: bytes | None) -> None:
    """Its next writer passes it to the node that holds the first attempt, and nothing of the delete."""
    cluster = retried_elsewhere()
    deleted = cluster.delete(1, b"k", None)
    assert isinstance(deleted, PutResult)
    cluster.heal(introduced=True)
    assert isinstance(cluster.put(3, b"k", later or b"", deleted.context, delete=later is None), PutResult)
    cluster.world.run(5_000)
    assert [cluster.values(node, b"k", r=3) for node in (1, 2, 3)] == [[later] if later else []] * 3
