"""Commands that build on a key's value or lifetime race with other commands, with and without a partition."""

from itertools import product

import pytest

from quorate.data.database import Database
from quorate.data.entries import checked_edits
from quorate.data.run_command import run_command
from quorate.data.session import Session as DataSession
from quorate.values.elements.changes import (
    DELETE,
    EXCHANGE,
    KEEP_EXPIRY_CHANGE,
    PATCH,
    SAVE_STRING,
    Change,
    are_well_formed,
    new_string,
    patch,
)
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import (
    RedisCluster,
    on_numbered_key,
    race,
    tagged_cluster,
    write_on_both_sides,
)

CREATE_COMMANDS = [
    "SET @ 1",
    "SET @ 1 EX 500",
    "KV.PUT @ 1 TTL 500",
    "INCR @",
    "INCR @; EXPIRE @ 500",
    "SET @ 0; INCR @",
]
VALUE_AFTER_EDIT = {
    "APPEND @ 2": b"12",
    "SETRANGE @ 1 3": b"13",
    "SET @ 4 KEEPTTL": b"4",
    "SET @ 5 KEEPTTL GET; APPEND @ 6": b"56",
}
TTL_AFTER_CHANGE = {"EXPIRE @ 100": 100, "EXPIRE @ 900": 900, "EXPIRE @ 900; GETEX @ EX 200": 200, "PERSIST @": -1}


def read_value_and_ttl(cluster: RedisCluster, number: int) -> tuple[bytes | list[bytes] | None, int]:
    """Return the key's value or its siblings that need a merge, and its TTL rounded to 100 s."""
    value, ttl_s = [cluster.call(cluster.second, on_numbered_key(number, read)) for read in ("GET @", "TTL @")]
    if str(value).startswith("SIBLINGS"):
        value = [row[0] for row in cluster.call(cluster.second, on_numbered_key(number, "KV.GET @"))[1]]
    return value, round(ttl_s, -2) if ttl_s > 0 else ttl_s


@pytest.mark.slow
@pytest.mark.parametrize("properties", ["conflicts=siblings", "conflicts=lww ttl=300"])
def test_an_edit_and_a_ttl_change_both_survive_a_partition(properties: str) -> None:
    cluster = tagged_cluster(properties)
    cases = list(product(CREATE_COMMANDS, TTL_AFTER_CHANGE, VALUE_AFTER_EDIT))[:: 1 if "lww" in properties else 3]
    write_on_both_sides(cluster, cases)
    found = {case: read_value_and_ttl(cluster, number) for number, case in enumerate(cases)}
    assert found == {case: (VALUE_AFTER_EDIT[case[2]], TTL_AFTER_CHANGE[case[1]]) for case in cases}


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_ttls_merge_correctly_after_several_changes_on_both_sides_of_a_partition(conflicts: str) -> None:
    expected = {
        ("SET @ a", "APPEND @ b; EXPIRE @ 100", "APPEND @ c"): (b"ac" if conflicts == "lww" else [b"ab", b"ac"], 100),
        ("HSET @ f 1", "EXPIRE @ 100", "SET @ b KEEPTTL"): (b"b", 100),
        ("INCR @", "INCR @; EXPIRE @ 100", "SET @ 10 KEEPTTL"): (b"11", 100),
        ("INCR @", "EXPIRE @ 100", "SET @ 10 KEEPTTL; EXPIRE @ 200"): (b"10", 200),
        ("SET @ a", "EXPIRE @ 100", "SET @ b; APPEND @ c"): (b"bc", -1),
        ("SET @ a", "EXPIRE @ 100", "DEL @; APPEND @ c"): (b"c", -1),
        # In these cases, the edit comes after the key has expired.
        ("SET @ a", "EXPIRE @ 1", "APPEND @ b"): (b"ab", -1),
        ("SET @ a EX 2", "EXPIRE @ 100", "SET @ b KEEPTTL"): (b"b", 100),
        ("INCR @; EXPIRE @ 2", "EXPIRE @ 100", "SET @ b KEEPTTL"): (b"b", 100),
        ("SET @ a EX 100", "GET @", "PEXPIRE @ 5; wait 10; APPEND @ b"): (b"b", -1),
    }
    cluster = tagged_cluster(f"conflicts={conflicts}")
    write_on_both_sides(cluster, list(expected), wait_ms=2_500)
    assert {case: read_value_and_ttl(cluster, number) for number, case in enumerate(expected)} == expected


def test_append_on_an_expired_key_keeps_a_value_persisted_across_a_partition() -> None:
    cluster = tagged_cluster()
    late = "APPEND @ b; APPEND @ c; EXPIRE @ 100"
    write_on_both_sides(
        cluster, [("SET @ a EX 2", "PERSIST @", late), ("APPEND @ a; EXPIRE @ 2; APPEND @ a", "GET @", late)], 2_500
    )
    shown = [
        [row[0] for row in cluster.call(cluster.second, on_numbered_key(number, "KV.GET @"))[1]] for number in (0, 1)
    ]
    assert shown == [[b"a", b"bc"], [b"bc"]]


def test_saving_a_value_in_the_console_keeps_a_concurrent_ttl_change() -> None:
    cluster = tagged_cluster()
    node, ports = cluster.nodes[cluster.second], cluster.ports[cluster.second]
    cluster.call(cluster.first, "SET b:{k} a EX 500")
    seen = cluster.get(cluster.first, b"{k}").context
    cluster.part(cluster.first, cluster.fallback)
    session = DataSession(Database(node, ports, ports, lambda: 0.5))
    saving = checked_edits.save_string(session, (b"b", b"{k}"), b"b", "text/csv", seen)
    assert MembershipCluster.call(cluster, lambda reply: run_command(session, saving, reply)) is True
    assert cluster.call(cluster.second, "TTL b:{k}") == 500
    cluster.on_both_sides("GET b:{k}", "PERSIST b:{k}")
    assert [cluster.call(cluster.second, read) for read in ("GET b:{k}", "TTL b:{k}")] == [b"b", -1]


@pytest.mark.extended
def test_racing_edits_and_ttl_changes_both_survive_on_a_healthy_cluster() -> None:
    cluster = tagged_cluster()
    for number, (creation, delay_ms) in enumerate(product(CREATE_COMMANDS[1::2], range(7))):
        cluster.call(cluster.first, on_numbered_key(number, creation))
        appends = [(3, node, on_numbered_key(number, f"APPEND @ {letter}")) for node, letter in enumerate("abcd", 1)]
        *lengths, changed = race(cluster, *appends, (delay_ms, cluster.second, on_numbered_key(number, "EXPIRE @ 100")))
        value = b"1" + bytes([letter for _, letter in sorted(zip(lengths, b"abcd", strict=True))])
        assert (sorted(lengths), changed, read_value_and_ttl(cluster, number)) == ([2, 3, 4, 5], 1, (value, 100))
        assert len(cluster.call(cluster.first, on_numbered_key(number, "KV.GET @"))[1]) == 1


def test_a_slow_coordinator_causes_no_duplicate_pop_or_append_replies() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, "SADD b:{k} a")
    for line, replies in (("SPOP b:{k}", {b"a", None}), ("APPEND b:{k} a", {1, 2})):
        cluster.nodes[cluster.second].router.peers.detector.slow[cluster.first] = 1
        assert set(race(cluster, (0, cluster.first, line), (0, cluster.second, line))) == replies


@pytest.mark.sample(2)
@pytest.mark.parametrize("stop_ms", range(10, 14))
def test_no_append_is_lost_while_its_coordinator_stops_cleanly(stop_ms: int) -> None:
    cluster = tagged_cluster("conflicts=lww")
    first, others = cluster.first, [node for node in cluster.nodes if node != cluster.first]

    def stop() -> None:
        cluster.nodes[first].orderly_stop.announce(lambda _: cluster.world.at(2, lambda: cluster.kill(first)))

    cluster.world.at(stop_ms, stop)
    lengths = race(cluster, *[(at_ms, others[at_ms % 3], "APPEND b:{k} a") for at_ms in range(30)])
    assert not cluster.ports[first].alive and sorted(lengths) == list(range(1, 31))
    assert cluster.call(cluster.second, "STRLEN b:{k}") == 30


@pytest.mark.extended
def test_racing_pops_and_range_removals_lose_and_duplicate_nothing_on_a_healthy_cluster() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, "SADD b:{k} a b c")
    popped = race(cluster, *[(0, node, "SPOP b:{k}") for node in cluster.nodes])
    assert sorted(popped, key=repr) == [None, b"a", b"b", b"c"]
    for delay_ms in range(6):
        cluster.call(cluster.first, "DEL b:{k}; ZADD b:{k} 1 a")
        pop, _ = race(cluster, (2, cluster.second, "ZPOPMIN b:{k}"), (delay_ms, cluster.first, "ZINCRBY b:{k} 10 a"))
        assert int(pop[1]) + int(cluster.call(cluster.first, "ZSCORE b:{k} a") or 0) == 11
        for removal in ("ZREMRANGEBYSCORE b:{k} 0 (5", "ZREMRANGEBYRANK b:{k} 0 0"):
            cluster.call(cluster.first, "DEL b:{k}; ZADD b:{k} 1 a 5 b")
            race(cluster, (2, cluster.second, removal), (delay_ms, cluster.first, "ZADD b:{k} 9 a"))
            assert cluster.call(cluster.first, "ZSCORE b:{k} a") == b"9"


def test_an_edit_is_refused_if_the_old_value_cannot_be_read() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, "SET b:{k} a EX 500")
    cluster.part(cluster.first)
    for edit in ("APPEND b:{k} b", "SET b:{k} b KEEPTTL"):
        assert isinstance(cluster.call(cluster.first, edit), Exception)
    cluster.heal()
    assert cluster.call(cluster.second, "wait 3000; GET b:{k}") == b"a"


def test_a_peer_cannot_forward_a_malformed_edit() -> None:
    put = Change(EXCHANGE, b"", b"v")
    assert all(
        map(are_well_formed, [patch(-1, b"v", 10), (put, KEEP_EXPIRY_CHANGE), (*DELETE, put, KEEP_EXPIRY_CHANGE)])
    )
    wrong = [
        (KEEP_EXPIRY_CHANGE,),
        (*DELETE, KEEP_EXPIRY_CHANGE),
        (KEEP_EXPIRY_CHANGE, put),
        patch(0, b"v", 10)[:1],
        patch(-2, b"v", 10),
        patch(0, b"v", 1 << 40),
    ]
    assert not any(map(are_well_formed, [*wrong, (Change(PATCH, b"c", b"v"), KEEP_EXPIRY_CHANGE)]))
    guard, save = new_string(b"v", "text/plain")
    assert are_well_formed((guard, save))
    for undecodable in (None, b"v", save.value.replace(b"/", b"\xff")):
        assert not are_well_formed((guard, Change(SAVE_STRING, save.name, undecodable)))


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("change", ["PERSIST @", "TTL @"])
def test_a_pop_on_an_expired_key_keeps_a_value_persisted_across_a_partition(conflicts: str, change: str) -> None:
    counter, members = "INCRBY @ 50; EXPIRE @ 2", " ".join(map(str, range(2_000)))
    expected = {
        ("SET @ a EX 2", "GETDEL @", "GET @"): b"a",
        (counter, "GETDEL @", "GET @"): b"50",
        (counter, "INCR @; GETDEL @", "GET @"): b"50",
        (counter, "INCR @; GETDEL @; INCRBY @ 7; GETDEL @; GETDEL @", "GET @"): b"50",
        (f"SET @ 100; {counter}", "INCR @; GETDEL @", "GET @"): b"150",
        ("HSET @ f v; EXPIRE @ 2", "GETDEL @", "HGET @ f"): b"v",
        (f"SADD @ {members}; EXPIRE @ 2", "INCR @; GETDEL @", "SCARD @"): 2_000,
    }
    cluster = tagged_cluster(f"conflicts={conflicts}")
    write_on_both_sides(cluster, [(creation, change, take) for creation, take, _ in expected], wait_ms=2_500)
    found = {
        case: cluster.call(cluster.second, on_numbered_key(number, case[2])) for number, case in enumerate(expected)
    }
    assert list(found.values()) == list(expected.values()) if change == "PERSIST @" else not any(found.values())
