"""A repeat of a write that was done is not reported as refused, even if its value has been deleted since."""

from __future__ import annotations

import pytest

from tests.unit.node.serving.test_outcomes import KEY, KINDS, Cluster, kind_of


@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("removal", ["DEL b:k", "KV.DEL b:k", "GETDEL b:k"])
def test_it_is_done_and_the_value_stays_deleted(conflicts: str, removal: str) -> None:
    cluster = Cluster(4, conflicts)
    cluster.put(1, KEY, b"first", operation=7)
    cluster.do(1, removal)
    cluster.world.run(50)
    for node in cluster.nodes:
        assert kind_of(cluster.put(node, KEY, b"first", operation=7)) == "done"
        assert kind_of(cluster.put(node, KEY, b"other", operation=7)) == "caller"
    assert cluster.values(1, KEY) == []


@pytest.mark.parametrize("conflicts", KINDS)
def test_its_outcome_is_unknown_if_no_node_remembers_the_value(conflicts: str) -> None:
    cluster = Cluster(3, conflicts)
    cluster.put(1, KEY, b"first", operation=7)
    cluster.do(1, "DEL b:k")
    for node in (1, 2, 3):
        cluster.stop(node)
        cluster.resume(node)
    assert kind_of(cluster.put(1, KEY, b"first", operation=7)) == "unknown"
    assert kind_of(cluster.put(1, KEY, b"first", operation=7, repeated=True)) == "done"
    assert cluster.values(1, KEY) == []
