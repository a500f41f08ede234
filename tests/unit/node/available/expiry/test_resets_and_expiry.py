"""Resets, lifetimes and missed writes on a small cluster, through Redis commands."""

from typing import Any

import pytest

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Record, Sibling
from tests.support.clusters.exchange_cluster import plant_record
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of

pytestmark = pytest.mark.cheap_cases


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(
    ("reset", "total"),
    [
        ("GETSET b:k 100", b"101"),
        ("GETDEL b:k", b"1"),
        ("KV.PUT b:k 100 TYPE application/json", b"101"),
        ("KV.PUT b:k 100 CTX {context}", b"101"),
        ("KV.DEL b:k CTX {context}", b"1"),
        ("PEXPIRE b:k 5; wait 10", b"1"),
        ("PEXPIRE b:k 5; wait 10; INCRBY b:k 20", b"21"),
    ],
)
def test_overwriting_or_deleting_a_counter_removes_only_the_increments_that_the_write_has_seen(
    conflicts: str, reset: str, total: bytes
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, "INCRBY b:k 5")
    cluster.on_both_sides(reset.replace("{context}", cluster.context()), "INCR b:k")
    assert cluster.call(cluster.second, "GET b:k") == total


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_a_put_with_a_context_keeps_the_increments_since_its_read(conflicts: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, "INCRBY b:k 5")
    for node in cluster.nodes:
        context = cluster.context()
        assert cluster.call(node, f"INCRBY b:k 2; KV.PUT b:k 100 CTX {context}; INCR b:k") == 103


def test_a_put_resets_a_counter_that_its_coordinator_has_never_seen() -> None:
    cluster = RedisCluster()
    cluster.part(cluster.second)
    cluster.call(cluster.first, "INCRBY b:k 5")
    cluster.heal(introduced=True)
    cluster.part(cluster.first, cluster.fallback)
    cluster.on_both_sides("KV.PUT b:k 100 TYPE application/json", "INCR b:k")
    assert cluster.call(cluster.second, "GET b:k") == b"101"


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("before", "extension", "after_expiry", "read", "expected"),
    [
        ("SET b:k 5 EX 2", "PERSIST b:k", "INCR b:k", "GET b:k", b"6"),
        (
            "INCRBY b:k 5; EXPIRE b:k 2",
            "EXPIRE b:k 500",
            "INCR b:k; EXPIRE b:k 1; wait 1100; INCR b:k",
            "GET b:k",
            b"7",
        ),
        ("INCRBY b:k 5; EXPIRE b:k 2", "INCR b:k", "INCR b:k", "GET b:k", b"1"),
        ("SADD b:k a; EXPIRE b:k 2", "PERSIST b:k", "SADD b:k b; SREM b:k b", "SMEMBERS b:k", [b"a"]),
        ("SADD b:k a; EXPIRE b:k 2", "PERSIST b:k", "SET b:k text", "GET b:k", b"text"),
        ("SADD b:k a; EXPIRE b:k 2", "DEL b:k; SADD b:k c", "SADD b:k b", "SMEMBERS b:k", [b"b", b"c"]),
        ("ZADD b:k 1 a; EXPIRE b:k 2", "ZINCRBY b:k 1 a", "ZINCRBY b:k 5 a", "ZSCORE b:k a", b"5"),
    ],
)
def test_a_write_after_an_expiry_merges_with_earlier_writes_from_across_a_partition(
    before: str, extension: str, after_expiry: str, read: str, expected: Any
) -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, before)
    cluster.on_both_sides(extension + "; wait 3000", after_expiry)
    assert cluster.call(cluster.second, read) == expected


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_the_ttl_of_a_bucket_counts_from_the_last_write_unless_the_key_has_its_own(conflicts: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    node = cluster.first
    assert cluster.call(node, "SET b:k 1; KV.BUCKET b ttl=10; wait 1000; TTL b:k") == -1
    assert cluster.call(node, "INCR b:k; TTL b:k") == 10
    assert cluster.call(node, "SET b:k 5; wait 8000; INCR b:k; wait 8000; GET b:k") == b"6"
    assert cluster.call(node, "wait 3000; EXISTS b:k") == 0
    assert cluster.call(node, "SET b:k 5 EX 100; INCR b:k; TTL b:k") == 100
    assert cluster.call(node, "PERSIST b:k; INCR b:k; wait 11000; GET b:k") == b"7"


def test_exec_is_aborted_if_a_watched_key_has_expired() -> None:
    cluster = RedisCluster("conflicts=none")
    assert cluster.call(cluster.second, "SET b:k 1 PX 200; WATCH b:k; wait 300; MULTI; SET b:k 2; EXEC") is None
    assert cluster.call(cluster.second, "WATCH b:k; MULTI; SET b:k 2; EXEC") == [b"OK"]


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("before", "missed", "line", "reply", "read", "expected"),
    [
        ("INCRBY b:k 5; EXPIRE b:k 99", "DEL b:k", "INCR b:k", 1, "TTL b:k", -1),
        ("INCRBY b:k 5", "PEXPIRE b:k 1; wait 5", "INCR b:k", 1, "GET b:k", b"1"),
        ("INCRBY b:k 5", "SET b:k text", "INCR b:k", "ERR", "GET b:k", b"text"),
        ("INCRBY b:k 5", "DEL b:k; SADD b:k a", "INCR b:k", "WRONGTYPE", "SMEMBERS b:k", [b"a"]),
        ("HSET b:k a 1", "SET b:k text", "HSET b:k b 2", "WRONGTYPE", "GET b:k", b"text"),
        ("HSET b:k a 1", "HINCRBY b:k b 4", "HSET b:k b 2", 0, "HGET b:k b", b"2"),
        ("ZADD b:k 1 a", "ZINCRBY b:k 8 a", "ZADD b:k GT CH 5 a", 0, "ZSCORE b:k a", b"9"),
        ("SET b:k 1", "INCRBY b:k 8", "GETDEL b:k", b"9", "EXISTS b:k", 0),
        ("SET b:k 1", "DEL b:k", "DEL b:k", 0, "EXISTS b:k", 0),
    ],
)
def test_a_coordinator_that_has_missed_writes_gives_the_same_reply_as_an_up_to_date_one(
    before: str, missed: str, line: str, reply: Any, read: str, expected: Any
) -> None:
    cluster = RedisCluster("strict=true")
    cluster.call(cluster.first, before)
    cluster.world.run(50)
    cluster.muted.add(cluster.first)
    cluster.part(cluster.first)
    cluster.call(cluster.second, missed)
    cluster.muted.clear()
    cluster.heal(introduced=True)
    answer = cluster.call(cluster.first, line)
    assert str(answer).startswith(reply) if isinstance(reply, str) else answer == reply
    assert cluster.call(cluster.second, read) == expected


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(
    "edit", ["INCR b:k", "APPEND b:k 0", "SET b:k 2 KEEPTTL", "COPY b:k b:c; COPY b:c b:k REPLACE"]
)
def test_editing_an_old_permanent_string_does_not_apply_the_bucket_ttl(conflicts: str, edit: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    node = cluster.first
    # An old release wrote this form both for a value without a TTL and for one with `ttl=0`.
    for number in cluster.preference_list(b"k")[0]:
        plant_record(cluster, number, b"k", Record({1: 1}, [Sibling(1, 1, 1 << 16, b"1")]))
    cluster.call(node, "KV.BUCKET b ttl=10")
    assert cluster.call(node, f"wait 1000; {edit}; TTL b:k") == -1
    assert cluster.call(node, "SET b:k 1; TTL b:k") == 10


@pytest.mark.sample(2)
@pytest.mark.parametrize(("other", "shown"), [("text", [b"text", b"8"]), ("5", [b"5", b"8"]), ("7", [b"8"])])
def test_an_increment_does_not_hide_other_siblings(other: str, shown: list[bytes]) -> None:
    cluster = RedisCluster()
    cluster.on_both_sides(f"SET b:k {other}", "SET b:k 7; INCR b:k")
    assert [row[0] for row in cluster.call(cluster.second, "KV.GET b:k")[1]] == shown
    assert cluster.call(cluster.second, "INCR b:k") == 9
    cluster.call(cluster.second, f"KV.PUT b:k 20 CTX {cluster.context()}")
    assert [row[0] for row in cluster.call(cluster.second, "KV.GET b:k")[1]] == [b"20"]


@pytest.mark.parametrize(
    ("before", "missed", "line"),
    [
        ("SET b:k v", "DEL b:k", "DEL b:k"),
        ("SET b:k v", "GETDEL b:k", "DEL b:k"),
        ("SADD b:k a", "SADD b:k b", "SADD b:k b"),
        ("HSET b:k a 1", "HSET b:k b 1", "HSET b:k b 2"),
        ("PFADD b:k a", "PFADD b:k b", "PFADD b:k b"),
    ],
)
@pytest.mark.parametrize("stale_is_first", [True, False])
def test_a_command_sees_a_write_that_its_coordinator_missed_despite_clock_skew(
    before: str, missed: str, line: str, stale_is_first: bool
) -> None:
    cluster = RedisCluster("strict=true")
    stale, other = (cluster.first, cluster.second) if stale_is_first else (cluster.second, cluster.first)
    cluster.call(cluster.first, before)
    cluster.part(stale)
    cluster.call(other, missed)
    # The stale node's clock is just behind that write when the command begins, and past it in the second round.
    written_ms = cluster.nodes[other].storage.hybrid_clock.tick(0) >> LOGICAL_BITS
    cluster.ports[stale].skew_ms += written_ms - 1 - cluster.ports[stale].wall_ms()
    cluster.heal(introduced=True)
    if not stale_is_first:
        cluster.cut(stale, other)
    assert cluster.call(stale, line) == 0


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("properties", "newer"),
    [
        ("ttl=0", "SET b:k new EX 20"),
        ("ttl=20", "SET b:k new"),
        ("ttl=20", "GETSET b:k new"),
        ("ttl=0", "KV.PUT b:k new TTL 20 TYPE text/plain"),
        ("ttl=0", "SET b:k new; EXPIRE b:k 20"),
    ],
)
def test_an_older_concurrent_value_does_not_return_when_the_newer_one_expires(properties: str, newer: str) -> None:
    cluster = RedisCluster(properties)
    cluster.call(cluster.first, "SET b:k first")
    cluster.on_both_sides("KV.PUT b:k 7 TTL 0", newer)
    assert [row[0] for row in cluster.call(cluster.second, "KV.GET b:k")[1]] == [b"7", b"new"]
    cluster.wait(hours=0.01)
    assert cluster.call(cluster.second, "GET b:k") is None
    assert cluster.call(cluster.second, "INCR b:k; GET b:k") == b"1"


@pytest.mark.parametrize(
    ("older", "newer"),
    [("KV.PUT b:k old CTX {context}", "SET b:k new EX 20"), ("SET b:k old", "KV.PUT b:k new TTL 20 CTX {context}")],
)
def test_a_sibling_keeps_its_own_ttl_if_either_write_had_a_context(older: str, newer: str) -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, "SET b:k first")
    context = cluster.context()
    cluster.on_both_sides(older.replace("{context}", context), newer.replace("{context}", context))
    cluster.wait(hours=0.01)
    assert cluster.call(cluster.second, "GET b:k") == b"old"


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(("add", "read"), [("HINCRBY b:k a {}", "HGET b:k a"), ("ZINCRBY b:k {} a", "ZSCORE b:k a")])
def test_a_delete_with_a_context_resets_the_counters_of_a_collection(conflicts: str, add: str, read: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    context, _ = cluster.call(cluster.second, f"{add.format(120)}; KV.GET b:k")
    assert cluster.call(cluster.second, f"{add.format(3)}; KV.DEL b:k CTX {context.decode()}; {read}") == b"3"


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(
    ("missed", "deleted", "left"), [("KV.DEL b:k", 0, b"new"), ("SET b:k gone PX 1; wait 10; PING", 1, None)]
)
def test_a_del_that_replies_0_does_not_remove_a_concurrent_put(
    conflicts: str, missed: str, deleted: int, left: bytes | None
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}", "strict=true")
    cluster.call(cluster.first, "SET b:k old; wait 50; PING")
    cluster.muted.add(cluster.first)
    cluster.call(cluster.second, missed)
    cluster.muted.clear()
    deleter, writer = (ClusterClient(cluster, server_of(cluster, cluster.first)) for _ in range(2))
    deleter.send(("DEL", "b:k"))
    cluster.world.run(1)
    assert writer.call("SET", "b:k", "new") == b"OK"
    assert (deleter.reply(), writer.call("GET", "b:k")) == (deleted, left)
    assert cluster.counter("cell_writes_in_two_rounds") == 1


@pytest.mark.sample(2)
@pytest.mark.parametrize("own", ["SET b:k 5 EX 10", "SET b:k 5 EX 10; INCR b:k", "INCR b:k; EXPIRE b:k 10"])
@pytest.mark.parametrize("ttl", [0, 100])
def test_a_key_follows_the_bucket_ttl_after_a_write_without_a_ttl_wins_a_race(own: str, ttl: int) -> None:
    cluster = RedisCluster(f"ttl={ttl}")
    cluster.call(cluster.first, "SET b:k 1")
    cluster.on_both_sides(own, "SET b:k 7; INCR b:k")
    cluster.call(cluster.first, "KV.BUCKET b ttl=100; wait 1000; PING")
    for _ in range(2):
        assert cluster.call(cluster.first, "INCR b:k; TTL b:k") == 100
        cluster.wait(hours=0.02)


def test_a_concurrent_ttl_change_applies_to_a_whole_copied_collection() -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, "SADD b:k old; SADD b:{k} copied")
    cluster.on_both_sides("COPY b:{k} b:k REPLACE", "EXPIRE b:k 100; SADD b:k added")
    assert sorted(cluster.call(cluster.second, "SMEMBERS b:k")) == [b"added", b"copied"]
    assert 0 < cluster.call(cluster.second, "TTL b:k") <= 100


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(
    ("missed", "count", "ttl"),
    [("KV.DEL b:k CTX {context}", 1, -1), ("KV.DEL b:k CTX {older}", 2, 100)],
)
def test_an_outdated_coordinator_does_not_revive_deleted_hyperloglog_elements(
    conflicts: str, missed: str, count: int, ttl: int
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}", "strict=true")
    cluster.call(cluster.first, "PFADD b:k a")
    older = cluster.context()
    cluster.call(cluster.first, "PFADD b:k b; EXPIRE b:k 100; wait 50; PING")
    line = missed.format(context=cluster.context(), older=older)
    cluster.muted.add(cluster.first)
    assert not isinstance(cluster.call(cluster.second, line), Exception)
    cluster.muted.clear()
    assert cluster.call(cluster.first, "PFADD b:k c; PFCOUNT b:k") == count
    assert cluster.call(cluster.first, "TTL b:k") == ttl
    assert cluster.counter("cell_writes_in_two_rounds") == 1


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("once", "often", "seconds"),
    [
        ("EXPIRE b:k 7200", "EXPIRE b:k 600; EXPIRE b:k 700; GETEX b:k EX 800", 7200),
        ("PERSIST b:k", "EXPIRE b:k 600; EXPIRE b:k 1", -1),
        ("EXPIRE b:k 7200", "EXPIRE b:k 600; APPEND b:k x; EXPIRE b:k 700", 7200),
        ("EXPIRE b:k 600", "EXPIRE b:k 700; EXPIRE b:k 7200", 7200),
    ],
)
def test_a_longer_ttl_wins_over_many_shorter_concurrent_ones(once: str, often: str, seconds: int) -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, "SET b:k v EX 300")
    cluster.on_both_sides(once, often)
    assert seconds - 30 * (seconds > 0) <= cluster.call(cluster.second, "TTL b:k") <= seconds
    cluster.call(cluster.second, "EXPIRE b:k 50")
    assert 40 < cluster.call(cluster.first, "TTL b:k") <= 50


@pytest.mark.sample(1)
@pytest.mark.parametrize(("line", "reply"), [("PEXPIRE b:k 100", 0), ("PERSIST b:k", 0), ("GETEX b:k PX 100", None)])
def test_a_non_replica_needs_two_replicas_to_report_a_key_as_absent(line: str, reply: object) -> None:
    cluster = RedisCluster()
    cluster.kill(cluster.second)
    assert cluster.call(cluster.fallback, line) == reply
    cluster.kill(cluster.first)
    assert str(cluster.call(cluster.fallback, line)).startswith("UNAVAILABLE")
