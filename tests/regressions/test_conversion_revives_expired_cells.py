"""Increments and members had expired with a concurrent string. They returned when a conversion dropped it."""

from __future__ import annotations

import pytest

from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key

MODES = pytest.mark.parametrize("conflicts", ["lww", "none"])


def merged(one_side: str, other_side: str) -> Cluster:
    cluster = Cluster()
    cluster.part(cluster.first, cluster.fallback)
    assert not isinstance(cluster.call(cluster.second, on_key(0, one_side)), Exception)
    assert not isinstance(cluster.call(cluster.first, on_key(0, other_side)), Exception)
    cluster.heal()
    cluster.world.run(5_000)
    return cluster


def convert(cluster: Cluster, conflicts: str) -> None:
    assert not isinstance(cluster.call(cluster.first, f"KV.BUCKET b conflicts={conflicts}"), Exception)
    cluster.world.run(5_000)
    assert cluster.nodes[cluster.first].view.bucket(b"b").properties.conflicts == conflicts


@MODES
@pytest.mark.parametrize("addition", ["INCRBY @ 5", "SADD @ a", "HSET @ f 1"])
def test_a_later_tombstone_does_not_uncover_them(conflicts: str, addition: str) -> None:
    cluster = merged("SET @ 100 EX 2; wait 50", f"INCR @; DEL @; {addition}")
    assert cluster.call(cluster.first, on_key(0, "EXISTS @")) == 0
    convert(cluster, conflicts)
    assert [cluster.call(node, on_key(0, "EXISTS @")) for node in cluster.nodes] == [0] * 4
    assert cluster.call(cluster.first, on_key(0, "INCR @")) == 1


@MODES
def test_what_was_written_after_the_expiry_stays(conflicts: str) -> None:
    cluster = merged("SET @ 100 EX 2; wait 50", "INCR @; DEL @; SADD @ a; wait 2500; SADD @ b")
    before = cluster.call(cluster.first, on_key(0, "SMEMBERS @"))
    convert(cluster, conflicts)
    assert b"b" in before and cluster.call(cluster.first, on_key(0, "SMEMBERS @")) == before


@MODES
def test_nor_does_a_later_string(conflicts: str) -> None:
    cluster = Cluster()
    one, other, third = cluster.preference_list(b"{k}")[0]
    for node in (one, other):
        for peer in set(cluster.nodes) - {node}:
            cluster.cut(node, peer)
    cluster.world.run(2_000)
    cluster.put(one, b"{k}0", b"100", w=1, ttl_ms=2_000)
    cluster.call(third, on_key(0, "INCRBY @ 5; wait 2500"))
    cluster.put(other, b"{k}0", b"1000", w=1)
    cluster.heal()
    assert cluster.call(one, on_key(0, "wait 5000; GET @")) == b"1000"
    convert(cluster, conflicts)
    assert [cluster.call(node, on_key(0, "GET @")) for node in cluster.nodes] == [b"1000"] * 4
