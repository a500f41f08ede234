"""Increments and members outlived their own lifetime with a concurrent string. They expired when it was dropped."""

from __future__ import annotations

import pytest

from quorate.core.merged_backups import Source
from tests.regressions.test_conversion_revives_expired_cells import MODES, adding, backup_of, convert, restore, shown
from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key

HISTORIES = pytest.mark.parametrize(
    ("early", "late", "read", "expected"),
    [
        ("INCRBY @ 5; EXPIRE @ 1", "", "GET @", b"1005"),
        ("SADD @ a; EXPIRE @ 1", "SADD @ b", "SCARD @", 2),
        ("HSET @ a 1; EXPIRE @ 1; wait 1200; HSET @ b 1; EXPIRE @ 1", "HSET @ c 1", "HLEN @", 3),
        (f"{adding('SADD', 'old', 200)}; EXPIRE @ 1", "SADD @ b", "SCARD @", 201),
    ],
    ids=["counter", "set", "three generations", "large set"],
)


def three_sides(early: str, late: str = "", first_ttl_ms: int = 0, later_ttl_ms: int = 0) -> Cluster:
    """One replica has a string, and one a later string. The third gets `early` between these, and `late` at the end."""
    cluster = Cluster()
    one, other, third = cluster.preference_list(b"{k}")[0]
    for node in (one, other):
        for peer in set(cluster.nodes) - {node}:
            cluster.cut(node, peer)
    cluster.world.run(2_000)
    cluster.put(one, b"{k}0", b"100", w=1, ttl_ms=first_ttl_ms)
    assert not isinstance(cluster.call(third, on_key(0, f"wait 10; {early}; wait 2500")), Exception)
    cluster.put(other, b"{k}0", b"1000", w=1, ttl_ms=later_ttl_ms)
    if late:
        assert not isinstance(cluster.call(third, on_key(0, f"wait 10; {late}")), Exception)
    cluster.heal()
    cluster.world.run(5_000)
    return cluster


@MODES
@HISTORIES
def test_a_conversion_keeps_them(conflicts: str, early: str, late: str, read: str, expected: object) -> None:
    cluster = three_sides(early, late)
    assert shown(cluster, read) == expected
    convert(cluster, conflicts)
    assert (shown(cluster, read), shown(cluster, "TTL @")) == (expected, -1)
    assert cluster.call(cluster.second, on_key(0, "EXPIRE @ 1; wait 1100; EXISTS @")) == 0


@MODES
@HISTORIES
def test_a_restore_keeps_them(conflicts: str, early: str, late: str, read: str, expected: object) -> None:
    backup, target = backup_of(three_sides(early, late)), Cluster(f"conflicts={conflicts}")
    target.world.run(15_000)
    for source in (None, Source.WRITABLE):
        restore(target, target.first, backup, source)
        assert shown(target, read) == expected


@MODES
@pytest.mark.parametrize("early", ["INCRBY @ 5", "INCRBY @ 5; EXPIRE @ 1", "INCRBY @ 5; EXPIRE @ 60"])
@pytest.mark.parametrize(("first_ttl_ms", "later_ttl_ms"), [(0, 40_000), (90_000, 40_000), (90_000, 0)])
def test_the_key_keeps_its_lifetime(conflicts: str, early: str, first_ttl_ms: int, later_ttl_ms: int) -> None:
    cluster = three_sides(early, "", first_ttl_ms, later_ttl_ms)
    before = shown(cluster, "PEXPIRETIME @")
    convert(cluster, conflicts)
    assert (shown(cluster, "GET @"), shown(cluster, "PEXPIRETIME @")) == (b"1005", before)
    assert cluster.call(cluster.second, on_key(0, "INCR @")) == 1006
    assert shown(cluster, "PEXPIRETIME @") == before


def after_writes_apart(properties: list[str], steps: list[tuple[int, str]]) -> Cluster:
    """Each step gives commands to one of three replicas, which cannot reach each other."""
    cluster = Cluster(*properties, "w=1", "r=1")
    replicas = cluster.preference_list(b"{k}")[0]
    for node in replicas[:2]:
        for peer in set(cluster.nodes) - {node}:
            cluster.cut(node, peer)
    cluster.world.run(3_000)
    for place, lines in steps:
        assert not isinstance(cluster.call(replicas[place], on_key(0, f"{lines}; wait 20")), Exception)
    cluster.heal()
    cluster.world.run(5_000)
    assert not isinstance(cluster.call(cluster.first, "KV.BUCKET b r=default w=default; wait 1000"), Exception)
    return cluster


@MODES
def test_an_outranked_lifetime_does_not_return(conflicts: str) -> None:
    steps = [(0, "SET @ 1 EX 6000; INCR @"), (2, "SET @ 10 EX 80"), (1, "SET @ 100")]
    cluster = after_writes_apart(["ttl=200"], steps)
    before = shown(cluster, "PEXPIRETIME @")
    convert(cluster, conflicts)
    assert (shown(cluster, "GET @"), shown(cluster, "PEXPIRETIME @")) == (b"101", before)


@MODES
def test_a_persisted_key_ignores_a_later_ttl_of_the_bucket(conflicts: str) -> None:
    cluster = after_writes_apart([], [(2, "SET @ 1 EX 100; PERSIST @"), (1, "INCR @"), (0, "SET @ 100")])
    convert(cluster, conflicts)
    assert cluster.call(cluster.first, on_key(0, "KV.BUCKET b ttl=50; wait 1000; INCR @; TTL @")) == -1
