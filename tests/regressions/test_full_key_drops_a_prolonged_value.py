"""A key keeps expiring while an extension is held up. When it has no room left, it refuses writes instead of values."""

from __future__ import annotations

import pytest

from quorate.core.causality import late_extensions
from quorate.core.causality.write_rules import EXPIRED_KEPT_MS, SUPERSEDED_KEPT_MS
from quorate.core.cells import lifetime_cells
from quorate.core.limits import EXPIRED_STRINGS_MAX
from tests.regressions.test_quick_generations_drop_a_prolonged_value import EU, US, Regions, generations, interrupt
from tests.regressions.test_takes_remove_what_was_prolonged import run
from tests.unit.exchange_cluster import stored_key
from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key, race

WRITES = ["APPEND @ x", "KV.PUT @ x CTX ?"]


def is_refused(reply):
    return isinstance(reply, Exception) and late_extensions._NO_ROOM in str(reply)


def values(cluster, node):
    return [row[0] for row in cluster.call(node, on_key(0, "KV.GET @"))[1]]


def record_at(cluster, node):
    return cluster.nodes[node].storage.records.previous(stored_key(cluster, b"{k}0"))[0]


def prolonged_at_a_cut_off_replica(creation):
    """After an earlier loss of contact, so that the key is not simply older than all losses."""
    cluster = Cluster()
    interrupt(cluster)
    cluster.call(cluster.first, on_key(0, f"{creation}; EXPIRE @ 2"))
    cluster.part(cluster.first, cluster.fallback)
    assert cluster.call(cluster.first, on_key(0, "PERSIST @; wait 2500")) == 1
    return cluster


def interrupt_the_third_replica(cluster):
    third = cluster.preference_list(b"{k}")[0][2]
    cluster.cut(cluster.second, third)
    cluster.world.run(10)
    cluster.cut_links -= {(cluster.second, third), (third, cluster.second)}
    cluster.connect(cluster.second, third)
    cluster.world.run(300)


def heal(cluster):
    cluster.heal()
    cluster.world.run(5_000)


def test_members_stay_while_another_replica_keeps_failing():
    cluster = prolonged_at_a_cut_off_replica(f"{generations(0, 9, 25)}; SADD @ a")
    for number in range(9, 9 + 2 * late_extensions.ALL_BOUNDARIES_MAX):
        assert cluster.call(cluster.second, on_key(0, generations(number, number + 1, 25))) == 1
        interrupt_the_third_replica(cluster)
    assert len(lifetime_cells(record_at(cluster, cluster.second).cells)) <= late_extensions.ALL_BOUNDARIES_MAX + 3
    heal(cluster)
    assert cluster.call(cluster.first, on_key(0, "SISMEMBER @ a")) == 1


@pytest.mark.parametrize("write", WRITES)
def test_a_string_stays_while_another_replica_keeps_failing(write):
    cluster = prolonged_at_a_cut_off_replica("SET @ a")
    refused = []
    for _ in range(EXPIRED_STRINGS_MAX + 2):
        refused.append(is_refused(run(cluster, cluster.second, 0, write)))
        cluster.call(cluster.second, on_key(0, "PEXPIRE @ 5"))
        interrupt_the_third_replica(cluster)
    assert refused == [False] * EXPIRED_STRINGS_MAX + [True] * 2

    cluster.nodes[cluster.second].peers.losses._kept_ms -= EXPIRED_KEPT_MS - 100
    assert not is_refused(run(cluster, cluster.second, 0, write))
    heal(cluster)
    assert values(cluster, cluster.first) == [b"a", b"x"]


@pytest.mark.sources
def test_a_counter_without_room_is_refused_until_it_is_replaced(monkeypatch):
    monkeypatch.setattr(late_extensions, "EXPIRED_SUMS_MAX", 10)
    cluster = prolonged_at_a_cut_off_replica("INCRBY @ 50")
    cluster.call(cluster.second, on_key(0, "INCR @; PEXPIRE @ 5; wait 10; " * 10 + "GET @"))
    assert is_refused(cluster.call(cluster.second, on_key(0, "INCR @")))
    assert cluster.call(cluster.second, on_key(0, "DEL @; INCR @")) == 1


@pytest.mark.parametrize("write", [*WRITES, "KV.PUT @ 1 CTX ?; INCR @"])
def test_a_slow_extension_finds_its_string_among_many(write):
    cluster = Regions()
    run(cluster, EU, 0, f"{write}; PEXPIRE @ 900")
    cluster.world.run(910)
    run(cluster, EU, 0, f"{write.replace(' x', ' 7').replace(' 1', ' 7')}; PEXPIRE @ 500")
    cluster.world.run(400)
    cluster.between_regions_ms = 2_500
    assert cluster.call(US, on_key(0, "PERSIST @; wait 110")) == 1
    cluster.between_regions_ms = 150
    replies = []
    for _ in range(EXPIRED_STRINGS_MAX + 2):
        replies.append(run(cluster, EU, 0, write.split("; ")[0]))
        if not is_refused(replies[-1]):
            run(cluster, EU, 0, "; ".join([*write.split("; ")[1:], "PEXPIRE @ 5"]))
        cluster.world.run(10)
    assert is_refused(replies[-1]) and not is_refused(replies[0])
    cluster.world.run(4_000)
    assert b"7" in values(cluster, US)


def test_a_large_value_waits_until_expired_ones_can_go():
    cluster = Regions()
    put = f"KV.PUT @ {'x' * 7_500_000} CTX ?"
    for _ in range(2):
        assert run(cluster, EU, 0, f"{put}; PEXPIRE @ 5") == 1
        cluster.world.run(10)
    assert is_refused(run(cluster, EU, 0, put))
    cluster.world.run(SUPERSEDED_KEPT_MS)
    assert isinstance(run(cluster, EU, 0, put), bytes)


@pytest.mark.parametrize("replacement", ["DEL @", "SET @ y GET"])
def test_a_patch_does_not_spare_what_the_same_event_has_deleted(replacement):
    cluster = prolonged_at_a_cut_off_replica("SET @ old")
    lines = ["APPEND @ x", "APPEND @ x", replacement, "APPEND @ z"]
    race(cluster, *[(0, cluster.second, on_key(0, line)) for line in lines])
    heal(cluster)
    assert values(cluster, cluster.first) in ([b"z"], [b"yz"])


def test_a_refusal_spares_the_other_commands_of_its_event():
    cluster = Regions()
    cluster.call(EU, on_key(0, "APPEND @ x; PEXPIRE @ 5; wait 8; " * (EXPIRED_STRINGS_MAX + 1) + "GET @"))
    replies = race(cluster, *[(0, EU, on_key(0, line)) for line in ["APPEND @ x"] * 2 + ["DEL @", "APPEND @ z"]])
    assert [*map(is_refused, replies[:2]), *replies[2:]] == [True, True, 0, 1]


@pytest.mark.parametrize("write", WRITES)
def test_a_replica_that_was_down_can_prolong_what_a_fallback_gave_it(write):
    cluster = Cluster()
    cluster.kill(cluster.first)
    cluster.call(cluster.second, on_key(0, "wait 1000; SET @ a EX 5"))
    cluster.part(cluster.first, cluster.fallback)
    cluster.come_back(cluster.first)
    assert cluster.call(cluster.first, on_key(0, "wait 2500; PERSIST @; wait 3000")) == 1
    run(cluster, cluster.second, 0, write)
    heal(cluster)
    assert values(cluster, cluster.first) == [b"a", b"x"]


def test_a_rolling_restart_refuses_nothing():
    cluster = Regions()
    for node in (2, 3, 4, 5):
        cluster.kill(node)
        cluster.world.run(1_000)
        cluster.come_back(node)
        for _ in range(12):
            assert cluster.call(EU, on_key(0, "APPEND @ x; PEXPIRE @ 900; wait 1000")) == 1
