"""An acknowledged increment or member expired with the lifetime of a key that had been deleted before it.

Its coordinator had missed the delete, so the first round kept the old lifetime. That lifetime ended before the second
round could drop it, and the client got the reply for a new, permanent key.
"""

from __future__ import annotations

import pytest

from tests.unit.node.serving.test_resets_and_lifetimes import Cluster


@pytest.mark.parametrize("properties", ["conflicts=siblings", "conflicts=lww ttl=300"])
@pytest.mark.parametrize(
    "write", ["INCR b:k", "HINCRBY b:k a 1", "ZINCRBY b:k 1 a", "HSET b:k a 1", "SADD b:k a", "ZADD b:k 1 a"]
)
def test_a_write_that_is_acknowledged_outlives_the_deleted_key(properties: str, write: str) -> None:
    cluster = Cluster(properties, "strict=true")
    outcomes = []
    for left_ms in range(7):
        end_ms = cluster.call(cluster.first, f"DEL b:k; {write}; PEXPIRE b:k 900; wait 50; PEXPIRETIME b:k")
        context = cluster.context()
        cluster.muted.add(cluster.first)
        assert not isinstance(cluster.call(cluster.second, f"KV.DEL b:k CTX {context}"), Exception)
        cluster.muted.clear()
        cluster.world.run(1)
        jump_ms = end_ms - left_ms - cluster.ports[cluster.first].wall_ms()
        for ports in cluster.ports.values():
            ports.skew_ms += jump_ms
        is_unknown = str(cluster.call(cluster.first, write)).startswith("UNKNOWN")
        outcomes.append("unknown" if is_unknown else cluster.call(cluster.second, "wait 200; EXISTS b:k"))
    assert cluster.counter("cell_writes_in_two_rounds") >= 4
    assert 0 not in outcomes
    assert outcomes[0] == outcomes[-1] == 1, "the lifetime ends before the first round, or after the second"
