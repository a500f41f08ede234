"""If one side extends a key's TTL and the other lets it expire, the key survives."""

from typing import Any

import pytest

from quorate.base.limits import EXPIRED_STRINGS_MAX
from quorate.dynamo.versions.record import Record
from quorate.values.elements.elements import expiry_elements
from quorate.values.expiry import late_extensions
from quorate.values.expiry.late_extensions import ALL_BOUNDARIES_MAX
from quorate.values.versions.algebra import live_siblings
from quorate.values.versions.write_rules import EXPIRED_KEPT_MS, SUPERSEDED_KEPT_MS
from tests.support.clusters.exchange_cluster import stored_key
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import (
    RedisCluster,
    on_numbered_key,
    race,
    tagged_cluster,
    write_on_both_sides,
)
from tests.support.scenarios.commands import MEMBERS, call_with_contexts, each_always_writable_kind
from tests.support.scenarios.links import DELAY_MS, EU, US, between_regions, two_regions
from tests.support.scenarios.steps import record_at

# --- The other side may recreate the key many times before the extension arrives.

EXPIRE_AND_WAIT = "PEXPIRE @ 5; wait 8"


CASES: list[tuple[str, str, str, Any]] = [
    ("HSET @ milk 1", f"HSET @ tea 1; {EXPIRE_AND_WAIT}; HSET @ eggs 1", "HKEYS @", [b"eggs", b"milk", b"tea"]),
    ("INCRBY @ 50", f"INCR @; {EXPIRE_AND_WAIT}; " * 4 + "INCR @", "GET @", b"55"),
    ("SET @ 50", f"INCR @; {EXPIRE_AND_WAIT}; " * 2 + "INCR @", "GET @", b"53"),
    ("ZADD @ 50 a", f"ZINCRBY @ 1 a; {EXPIRE_AND_WAIT}; " * 2 + "ZINCRBY @ 1 a", "ZSCORE @ a", b"53"),
    ("PFADD @ a", f"PFADD @ b; {EXPIRE_AND_WAIT}; PFADD @ c", "PFCOUNT @", 3),
    (f"SADD @ {MEMBERS}", f"SADD @ a; {EXPIRE_AND_WAIT}; SADD @ b; {EXPIRE_AND_WAIT}; SADD @ c", "SCARD @", 2_003),
    # Removing the last element ends the collection too, so the next SADD creates a new one.
    ("SADD @ a", "SADD @ b; SREM @ b; SADD @ c", "SMEMBERS @", [b"a", b"c"]),
    ("SET @ a", "SADD @ b; SREM @ b; SADD @ c; SREM @ c", "GET @", b"a"),
]


@pytest.mark.extended
@pytest.mark.parametrize("properties", ["conflicts=siblings", "conflicts=lww ttl=300"])
def test_a_value_with_an_extended_ttl_survives_expiry_and_rewrites_in_another_region(properties: str) -> None:
    cluster = two_regions()
    cluster.call(EU, f"KV.BUCKET b {properties}; wait 2000")
    found = []
    for number, (creation, writes, read, _) in enumerate(CASES):
        assert (
            cluster.call(EU, on_numbered_key(number, f"{creation}; wait 1000; PEXPIRE @ 1000; wait 970; PERSIST @"))
            == 1
        )
        assert cluster.call(US, on_numbered_key(number, "wait 30; EXISTS @")) == 0
        cluster.call(US, on_numbered_key(number, f"{writes}; wait 2000"))
        found.append(
            [cluster.call(node, on_numbered_key(number, line)) for node in (EU, US) for line in (read, "TTL @")]
        )
    assert found == [[case[3], -1] * 2 for case in CASES]


@each_always_writable_kind
@pytest.mark.parametrize("change", ["PERSIST @", "TTL @"])
def test_persist_keeps_a_string_although_the_key_is_reused_across_a_partition(conflicts: str, change: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    writes = ["INCR @; GETDEL @", "SADD @ a; SPOP @", "INCR @; GETDEL @; INCR @; GETDEL @"]
    write_on_both_sides(cluster, [("SET @ 50 EX 2", change, lines) for lines in writes], wait_ms=2_500)
    found = [cluster.call(cluster.second, on_numbered_key(number, "GET @")) for number in range(len(writes))]
    assert found == [b"50" if change == "PERSIST @" else None] * len(writes)


@pytest.mark.slow
def test_a_late_ttl_extension_survives_many_short_lived_rewrites_of_the_key() -> None:
    cluster = two_regions()
    cluster.call(EU, "INCRBY b:k 500; wait 1000; PEXPIRE b:k 1000; wait 970")
    cluster.postpones = between_regions(2_500)
    assert cluster.call(EU, "PERSIST b:k; wait 30") == 1
    cluster.postpones = between_regions(DELAY_MS)
    assert cluster.call(US, "EXISTS b:k") == 0
    cluster.call(US, "INCR b:k; PEXPIRE b:k 5; wait 8; " * 90 + "INCR b:k; wait 8000")
    assert [cluster.call(node, "GET b:k") for node in (EU, US)] == [b"591"] * 2


@pytest.mark.extended
@pytest.mark.parametrize("count", [5, 200])
@pytest.mark.parametrize(
    ("creation", "replacement", "read", "value"),
    [
        ("HSET @ f 1", "HSET @ f 2", "HGET @ f", b"2"),
        ("HINCRBY @ f 1", "HSET @ f 2", "HGET @ f", b"2"),
        ("SADD @ f", "SADD @ f", "SISMEMBER @ f", 1),
        ("ZINCRBY @ 1 f", "ZADD @ 2 f", "ZSCORE @ f", b"2"),
    ],
)
def test_a_late_ttl_extension_revives_the_latest_value_of_a_collection_element(
    count: int, creation: str, replacement: str, read: str, value: Any
) -> None:
    def others(number: int) -> str:
        name, *words = replacement.replace(" @", "").split()
        return f"{name} @ " + " ".join([" ".join(words).replace("f", f"m{number}-{at}") for at in range(count)])

    later = [
        f"{others(number)}; PEXPIRE @ 5; wait {20_000 // (1 + 200 // count)}" for number in range(1, 4 + 200 // count)
    ]
    lines = [f"{others(0)}; PEXPIRE @ 5; wait 10; {replacement}; PEXPIRE @ 5; wait 10", *later, others(99)]
    cluster = tagged_cluster()
    write_on_both_sides(cluster, [(f"{creation}; EXPIRE @ 2", "PERSIST @", "; ".join(lines))], wait_ms=2_500)
    assert cluster.call(cluster.first, on_numbered_key(0, read)) == value


@pytest.mark.every_case
@pytest.mark.parametrize("restarts", [False, True])
def test_a_node_remembers_a_partition_even_if_it_wrote_nothing_during_it(restarts: bool) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, "SADD b:{k} a")
    cluster.part(cluster.first, cluster.fallback)
    peers = cluster.nodes[cluster.first].peers
    peers._became_unusable_ms -= EXPIRED_KEPT_MS
    if restarts:
        cluster.kill(cluster.first)
        cluster.boot(cluster.first)
    cluster.heal()
    cluster.world.run(2_000)
    assert cluster.nodes[cluster.first].peers.apart_since_ms((cluster.second,), EXPIRED_KEPT_MS)


def short_lived_set_commands(begin: int, end: int, members: int) -> str:
    lines = ["SADD @ " + " ".join([f"m{number}-{at}" for at in range(members)]) for number in range(begin, end)]
    return "; ".join([f"{line}; PEXPIRE @ 5; wait 700" for line in lines])


def briefly_isolate_fallback(cluster: RedisCluster) -> None:
    cluster.part(cluster.fallback)
    cluster.heal()
    cluster.world.run(300)


@pytest.mark.extended
@pytest.mark.parametrize("members", [25, 200])
def test_a_value_with_an_extended_ttl_survives_two_partitions_in_a_row(members: int) -> None:
    cluster = tagged_cluster()
    briefly_isolate_fallback(cluster)
    creation = f"{short_lived_set_commands(0, 9, members)}; SADD @ a; EXPIRE @ 2"
    write_on_both_sides(cluster, [(creation, "PERSIST @", short_lived_set_commands(9, 30, members))], 2_500)
    assert cluster.call(cluster.first, on_numbered_key(0, "SISMEMBER @ a")) == 1


@pytest.mark.slow
def test_records_of_expiring_keys_do_not_grow_while_a_node_fails_repeatedly() -> None:
    cluster = tagged_cluster()
    for number in range(2 * ALL_BOUNDARIES_MAX):
        cluster.call(cluster.first, on_numbered_key(0, short_lived_set_commands(number, number + 1, 25)))
        cluster.call(cluster.first, on_numbered_key(1, "APPEND @ a; PEXPIRE @ 5"))
        briefly_isolate_fallback(cluster)
    records = cluster.nodes[cluster.first].storage.records
    members, string = [records.previous(stored_key(cluster, key)).record for key in (b"{k}0", b"{k}1")]
    assert len(expiry_elements(members.elements)) < ALL_BOUNDARIES_MAX + 20 and len(string.siblings) < 8


# --- The other side may edit the key.


RESULT_BY_EDIT = {
    "APPEND @ b": b"b",
    "SETRANGE @ 0 b": b"b",
    "APPEND @ b; APPEND @ c": b"bc",
    f"APPEND @ b; {EXPIRE_AND_WAIT}; " * 6 + "APPEND @ c": b"c",
}


def read_siblings_at(cluster: RedisCluster, node: int, number: int) -> list[bytes]:
    return [row[0] for row in cluster.call(node, on_numbered_key(number, "KV.GET @"))[1]]


@pytest.mark.extended
@pytest.mark.parametrize("change", ["PERSIST @", "EXPIRE @ 100", "EXISTS @"])
def test_an_edit_keeps_an_expired_string_only_if_its_ttl_was_extended(change: str) -> None:
    cluster = two_regions()
    for number, (edits, edited) in enumerate(RESULT_BY_EDIT.items()):
        assert cluster.call(EU, on_numbered_key(number, f"SET @ a; wait 1000; PEXPIRE @ 1000; wait 970; {change}")) == 1
        assert cluster.call(US, on_numbered_key(number, "wait 30; EXISTS @")) == 0
        cluster.call(US, on_numbered_key(number, f"{edits}; wait 1000"))
        # The extended TTL also wins over the other region's concurrent PEXPIREs, so those values stay too.
        between = [b"b"] * edits.count(EXPIRE_AND_WAIT)
        expected = [edited] if "EXISTS" in change else [b"a", *between, edited]
        assert [read_siblings_at(cluster, node, number) for node in (EU, US)] == [expected] * 2, edits


def stored_records(cluster: MembershipCluster) -> list[Record]:
    found = [node.storage.records.previous(stored_key(cluster, b"{k}0")).record for node in cluster.nodes.values()]
    return [record for record in found if record is not None]


@pytest.mark.slow
def test_the_record_of_a_key_that_expires_repeatedly_stays_small() -> None:
    cluster = two_regions()
    cluster.call(
        US,
        on_numbered_key(
            0, f"APPEND @ a; {EXPIRE_AND_WAIT}; wait 3000; " * 12 + "APPEND @ b; PEXPIRE @ 900; PERSIST @; wait 1000"
        ),
    )
    sizes = {(len(record.siblings), len(record.clock)) for record in stored_records(cluster)}
    assert sizes == {(4, 4)}
    assert [read_siblings_at(cluster, node, 0) for node in (EU, US)] == [[b"b"]] * 2
    cluster.call(US, on_numbered_key(0, f"wait {SUPERSEDED_KEPT_MS}; APPEND @ c; wait 1000"))
    assert {len(record.siblings) for record in stored_records(cluster)} == {1}


def test_a_healthy_single_region_cluster_retains_no_expired_values() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, f"APPEND @ a; {EXPIRE_AND_WAIT}; APPEND @ b; wait 100"))
    assert {len(record.siblings) for record in stored_records(cluster)} == {1}


def test_a_slower_clock_does_not_revive_a_retained_expired_string() -> None:
    cluster = two_regions()
    cluster.call(US, on_numbered_key(0, "SET @ a PX 1000; wait 1010; APPEND @ b"))
    (record, *_) = [one for one in stored_records(cluster) if len(one.siblings) == 2]
    expiry_ms = max(one.expiry_ms for one in record.siblings)
    assert [one.value for one in live_siblings(record, expiry_ms - 100)] == [b"b"]


# --- A key that is full of retained expired values refuses writes instead of dropping any of those values.


WRITE_COMMANDS = ["APPEND @ x", "KV.PUT @ x CTX ?"]


def is_refused(reply):
    return isinstance(reply, Exception) and late_extensions._TOO_MANY_EXPIRED_ERROR in str(reply)


def persist_at_cut_off_replica(creation):
    """Return a cluster in which a cut-off replica has removed the key's TTL, and the key has expired on the others. The
    key is created after an earlier, brief disconnection."""
    cluster = tagged_cluster()
    briefly_isolate_fallback(cluster)
    cluster.call(cluster.first, on_numbered_key(0, f"{creation}; EXPIRE @ 2"))
    cluster.part(cluster.first, cluster.fallback)
    assert cluster.call(cluster.first, on_numbered_key(0, "PERSIST @; wait 2500")) == 1
    return cluster


def interrupt_the_third_replica(cluster):
    third = cluster.preference_list(b"{k}")[0][2]
    cluster.cut(cluster.second, third)
    cluster.world.run(10)
    cluster.cut_links -= {(cluster.second, third), (third, cluster.second)}
    cluster.connect(cluster.second, third)
    cluster.world.run(300)


def heal_and_wait(cluster):
    cluster.heal()
    cluster.world.run(5_000)


@pytest.mark.slow
def test_expired_set_members_are_retained_while_another_replica_keeps_failing():
    cluster = persist_at_cut_off_replica(f"{short_lived_set_commands(0, 9, 25)}; SADD @ a")
    for number in range(9, 9 + 2 * late_extensions.ALL_BOUNDARIES_MAX):
        assert cluster.call(cluster.second, on_numbered_key(0, short_lived_set_commands(number, number + 1, 25))) == 1
        interrupt_the_third_replica(cluster)
    assert (
        len(expiry_elements(record_at(cluster, cluster.second, b"{k}0").elements))
        <= late_extensions.ALL_BOUNDARIES_MAX + 3
    )
    heal_and_wait(cluster)
    assert cluster.call(cluster.first, on_numbered_key(0, "SISMEMBER @ a")) == 1


@pytest.mark.extended
@pytest.mark.parametrize("write", WRITE_COMMANDS)
def test_an_expired_string_is_retained_while_another_replica_keeps_failing(write):
    cluster = persist_at_cut_off_replica("SET @ a")
    refused = []
    for _ in range(EXPIRED_STRINGS_MAX + 2):
        refused.append(is_refused(call_with_contexts(cluster, cluster.second, 0, write)))
        cluster.call(cluster.second, on_numbered_key(0, "PEXPIRE @ 5"))
        interrupt_the_third_replica(cluster)
    assert refused == [False] * EXPIRED_STRINGS_MAX + [True] * 2

    cluster.nodes[cluster.second].peers.losses._kept_ms -= EXPIRED_KEPT_MS - 100
    assert not is_refused(call_with_contexts(cluster, cluster.second, 0, write))
    heal_and_wait(cluster)
    assert read_siblings_at(cluster, cluster.first, 0) == [b"a", b"x"]


@pytest.mark.sources
def test_a_counter_refuses_increments_if_it_retains_too_many_expired_sums(monkeypatch):
    monkeypatch.setattr(late_extensions, "EXPIRED_SUMS_MAX", 10)
    cluster = persist_at_cut_off_replica("INCRBY @ 50")
    cluster.call(cluster.second, on_numbered_key(0, "INCR @; PEXPIRE @ 5; wait 10; " * 10 + "GET @"))
    assert is_refused(cluster.call(cluster.second, on_numbered_key(0, "INCR @")))
    assert cluster.call(cluster.second, on_numbered_key(0, "DEL @; INCR @")) == 1


@pytest.mark.extended
@pytest.mark.parametrize("write", [*WRITE_COMMANDS, "KV.PUT @ 1 CTX ?; INCR @"])
def test_a_late_ttl_extension_revives_its_string_despite_later_expiries(write):
    cluster = two_regions()
    call_with_contexts(cluster, EU, 0, f"{write}; PEXPIRE @ 900")
    cluster.world.run(910)
    call_with_contexts(cluster, EU, 0, f"{write.replace(' x', ' 7').replace(' 1', ' 7')}; PEXPIRE @ 500")
    cluster.world.run(400)
    cluster.postpones = between_regions(2_500)
    assert cluster.call(US, on_numbered_key(0, "PERSIST @; wait 110")) == 1
    cluster.postpones = between_regions(150)
    replies = []
    for _ in range(EXPIRED_STRINGS_MAX + 2):
        replies.append(call_with_contexts(cluster, EU, 0, write.split("; ")[0]))
        if not is_refused(replies[-1]):
            call_with_contexts(cluster, EU, 0, "; ".join([*write.split("; ")[1:], "PEXPIRE @ 5"]))
        cluster.world.run(10)
    assert is_refused(replies[-1]) and not is_refused(replies[0])
    cluster.world.run(4_000)
    assert b"7" in read_siblings_at(cluster, US, 0)


@pytest.mark.slow
def test_a_large_value_is_refused_until_retained_expired_values_can_be_dropped():
    cluster = two_regions()
    put = f"KV.PUT @ {'x' * 7_500_000} CTX ?"
    for _ in range(2):
        assert call_with_contexts(cluster, EU, 0, f"{put}; PEXPIRE @ 5") == 1
        cluster.world.run(10)
    assert is_refused(call_with_contexts(cluster, EU, 0, put))
    cluster.world.run(SUPERSEDED_KEPT_MS)
    assert isinstance(call_with_contexts(cluster, EU, 0, put), bytes)


@pytest.mark.parametrize("replacement", ["DEL @", "SET @ y GET"])
def test_a_deleted_string_does_not_return_when_the_delete_races_with_appends(replacement):
    cluster = persist_at_cut_off_replica("SET @ old")
    lines = ["APPEND @ x", "APPEND @ x", replacement, "APPEND @ z"]
    race(cluster, *[(0, cluster.second, on_numbered_key(0, line)) for line in lines])
    heal_and_wait(cluster)
    assert read_siblings_at(cluster, cluster.first, 0) in ([b"z"], [b"yz"])


@pytest.mark.slow
def test_a_refused_command_does_not_fail_the_others_in_its_batch():
    cluster = two_regions()
    cluster.call(EU, on_numbered_key(0, "APPEND @ x; PEXPIRE @ 5; wait 8; " * (EXPIRED_STRINGS_MAX + 1) + "GET @"))
    replies = race(
        cluster, *[(0, EU, on_numbered_key(0, line)) for line in ["APPEND @ x"] * 2 + ["DEL @", "APPEND @ z"]]
    )
    assert [*map(is_refused, replies[:2]), *replies[2:]] == [True, True, 0, 1]


@pytest.mark.parametrize("write", WRITE_COMMANDS)
def test_persist_at_a_cut_off_replica_keeps_the_value(write):
    cluster = tagged_cluster()
    cluster.kill(cluster.first)
    cluster.call(cluster.second, on_numbered_key(0, "wait 1000; SET @ a EX 5"))
    cluster.part(cluster.first, cluster.fallback)
    cluster.come_back(cluster.first)
    assert cluster.call(cluster.first, on_numbered_key(0, "wait 2500; PERSIST @; wait 3000")) == 1
    call_with_contexts(cluster, cluster.second, 0, write)
    heal_and_wait(cluster)
    assert read_siblings_at(cluster, cluster.first, 0) == [b"a", b"x"]


@pytest.mark.slow
def test_a_rolling_restart_causes_no_refused_writes_to_expiring_keys():
    cluster = two_regions()
    for node in (2, 3, 4, 5):
        cluster.kill(node)
        cluster.world.run(1_000)
        cluster.come_back(node)
        for _ in range(12):
            assert cluster.call(EU, on_numbered_key(0, "APPEND @ x; PEXPIRE @ 900; wait 1000")) == 1
