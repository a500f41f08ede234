"""PERSIST reads a collection, and then changes it at its coordinator. If the collection expired in between and another
client began a new one, PERSIST replied 1, although the members that it had read were gone."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.node.serving.test_resets_and_lifetimes import Cluster
from tests.unit.node.serving.test_turns import send


@pytest.mark.sources
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(("delay_ms", "reply", "members"), [(10, 1, [b"new", b"old"]), (400, 0, [b"new"])])
def test_persist_replies_1_only_if_it_has_removed_a_lifetime(
    conflicts: str, delay_ms: int, reply: int, members: list[bytes]
) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, "SADD b:k old; PEXPIRE b:k 300")
    coordinator = cluster.nodes[cluster.second].coordinator
    put, held = coordinator.put, list[Any]()
    coordinator.put = lambda *arguments: held.append(arguments)
    persist = send(cluster, cluster.second, "PERSIST b:k")
    cluster.world.run(delay_ms)
    cluster.call(cluster.first, "SADD b:k new")
    put(*held.pop())
    cluster.world.run(500)
    assert persist.replies() == [reply]
    assert sorted(cluster.call(cluster.first, "SMEMBERS b:k")) == members
