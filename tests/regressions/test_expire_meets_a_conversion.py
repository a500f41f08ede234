"""A change of a register's lifetime ran after its bucket had become always writable, and ended in an internal error."""

from __future__ import annotations

import pytest

from quorate.core.store import LifetimeRequest
from quorate.node.registers.lifetimes import RegisterLifetime
from tests.unit.node.serving.test_kept_lifetimes import Cluster


@pytest.mark.parametrize("creation", ["SET b:k v", "SADD b:k a", "PING"])
@pytest.mark.parametrize("origin", ["first", "fallback"])
def test_it_is_refused_and_changes_nothing(creation: str, origin: str) -> None:
    cluster, replies = Cluster(), []
    node = getattr(cluster, origin)
    before = cluster.call(node, f"{creation}; TTL b:k")
    request = LifetimeRequest(b"b", b"k", cluster.ports[node].wall_ms() + 100_000)
    RegisterLifetime(cluster.nodes[node].coordinator, request, 1_000, replies.append).start()
    cluster.world.run(1_000)
    assert [one.kind for one in replies] == ["unavailable"]
    assert cluster.call(node, "TTL b:k") == before
