"""Commands that build on a key's value, while nodes disagree on its coordinator."""

from __future__ import annotations

from typing import Any

import pytest

from quorate.core.turns import HOLD_MS, KEPT_MS, LIFETIME, MOVE, NEXT_MS, WRITE, Grant, TurnTable
from tests.unit.node.serving.test_kept_lifetimes import Cluster, race


@pytest.fixture
def cluster() -> Cluster:
    return Cluster("conflicts=lww")


@pytest.mark.parametrize(
    ("change", "changed", "ttl_s"), [("EXPIRE @ 100", 1, 100), ("PERSIST @", 1, -1), ("GETEX @ EX 100", b"a", 100)]
)
def test_a_move_carries_each_acknowledged_lifetime(cluster: Cluster, change: str, changed: Any, ttl_s: int) -> None:
    seen = set()
    for node in (cluster.first, cluster.second, cluster.fallback):
        for delay_ms in range(0, 26, 2):
            cluster.call(cluster.first, "SET b:{k} a EX 500")
            move = (4, cluster.second, "RENAME b:{k} b:{k}to")
            moved, reply = race(cluster, move, (delay_ms, node, change.replace("@", "b:{k}")))
            assert moved == b"OK" and reply in (changed, 0, None)
            assert cluster.call(cluster.first, "TTL b:{k}to") == (ttl_s if reply else 500)
            seen.add(bool(reply))
    assert seen == {False, True}


def test_changes_of_a_lifetime_do_not_starve_a_move(cluster: Cluster) -> None:
    cluster.call(cluster.first, "SET b:{k} a")
    changes = [(at_ms, 1 + at_ms % 4, "EXPIRE b:{k} 100") for at_ms in range(60)]
    *replies, moved = race(cluster, *changes, (5, cluster.second, "RENAME b:{k} b:{k}to"))
    assert (moved, replies[0], replies[-1]) == (b"OK", 1, 0)


def test_a_replica_grants_rivals_one_after_the_other_and_the_oldest_first() -> None:
    table = TurnTable()

    def grants(member: int, number: int, kind: int, since_ms: int, now_ms: int) -> bool:
        return table.grants(Grant(member, number, b"k", kind, since_ms, until=number), HOLD_MS, now_ms)

    assert [grants(1, 1, WRITE, 0, 0), grants(2, 2, WRITE, 1, 1), grants(3, 3, LIFETIME, 2, 2)] == [True, False, True]
    assert table.end(1, 1) and not grants(1, 4, WRITE, 3, 3) and grants(2, 5, WRITE, 1, 4)
    assert not grants(3, 6, MOVE, 5, 5) and grants(3, 7, MOVE, 5, 5 + HOLD_MS + NEXT_MS)
    assert (table.end(2, 5), table.end(3, 3), table.expired_until) == (False, False, 5)
    assert table.grants(Grant(1, 8, b"other", WRITE, 0, 0), HOLD_MS, 2 * KEPT_MS) and not table.end(3, 7)
