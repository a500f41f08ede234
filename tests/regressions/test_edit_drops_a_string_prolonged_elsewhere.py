"""One region prolongs a string. Before that arrives, the other sees the string expire, and edits the key."""

from __future__ import annotations

import pytest

from quorate.core.causality.dotted_version_vectors import live_siblings
from quorate.core.causality.write_rules import SUPERSEDED_KEPT_MS
from quorate.core.record import Record
from tests.regressions.test_quick_generations_drop_a_prolonged_value import AGAIN, EU, US, Regions
from tests.unit.exchange_cluster import stored_key
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key

EDITS = {
    "APPEND @ b": b"b",
    "SETRANGE @ 0 b": b"b",
    "APPEND @ b; APPEND @ c": b"bc",
    f"APPEND @ b; {AGAIN}; " * 6 + "APPEND @ c": b"c",
}


def values(cluster: Regions, node: int, number: int) -> list[bytes]:
    return [row[0] for row in cluster.call(node, on_key(number, "KV.GET @"))[1]]


@pytest.mark.parametrize("change", ["PERSIST @", "EXPIRE @ 100", "EXISTS @"])
def test_the_string_stays_if_it_was_prolonged(change: str) -> None:
    cluster = Regions()
    for number, (edits, edited) in enumerate(EDITS.items()):
        assert cluster.call(EU, on_key(number, f"SET @ a; wait 1000; PEXPIRE @ 1000; wait 970; {change}")) == 1
        assert cluster.call(US, on_key(number, "wait 30; EXISTS @")) == 0
        cluster.call(US, on_key(number, f"{edits}; wait 1000"))
        # The longer lifetime also beats the concurrent PEXPIRE of the edits in between.
        between = [b"b"] * edits.count(AGAIN)
        expected = [edited] if "EXISTS" in change else [b"a", *between, edited]
        assert [values(cluster, node, number) for node in (EU, US)] == [expected] * 2, edits


def records(cluster: MembershipCluster) -> list[Record]:
    found = [node.storage.records.previous(stored_key(cluster, b"{k}0"))[0] for node in cluster.nodes.values()]
    return [record for record in found if record is not None]


def test_a_key_that_keeps_expiring_stays_small() -> None:
    cluster = Regions()
    cluster.call(
        US, on_key(0, f"APPEND @ a; {AGAIN}; wait 3000; " * 12 + "APPEND @ b; PEXPIRE @ 900; PERSIST @; wait 1000")
    )
    sizes = {(len(record.siblings), len(record.clock)) for record in records(cluster)}
    assert sizes == {(4, 4)}
    assert [values(cluster, node, 0) for node in (EU, US)] == [[b"b"]] * 2
    cluster.call(US, on_key(0, f"wait {SUPERSEDED_KEPT_MS}; APPEND @ c; wait 1000"))
    assert {len(record.siblings) for record in records(cluster)} == {1}


def test_one_healthy_region_spares_nothing() -> None:
    cluster = Cluster()
    cluster.call(cluster.first, on_key(0, f"APPEND @ a; {AGAIN}; APPEND @ b; wait 100"))
    assert {len(record.siblings) for record in records(cluster)} == {1}


def test_a_slower_clock_does_not_show_a_spared_string_again() -> None:
    cluster = Regions()
    cluster.call(US, on_key(0, "SET @ a PX 1000; wait 1010; APPEND @ b"))
    (record, *_) = [one for one in records(cluster) if len(one.siblings) == 2]
    expiry_ms = max(one.expiry_ms for one in record.siblings)
    assert [one.value for one in live_siblings(record, expiry_ms - 100)] == [b"b"]
