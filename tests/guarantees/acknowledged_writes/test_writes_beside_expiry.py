"""A write removes only what its client has seen, even if another part of the key has expired."""

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from quorate.base.limits import EXPIRED_STRINGS_MAX, SIBLINGS_MAX
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record import Record
from quorate_testing.sim.observers.record_invariants import check
from tests.support.clusters.exchange_cluster import stored_key
from tests.support.clusters.redis_cluster import RedisCluster, on_numbered_key, race, tagged_cluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.collecting import (
    GRACE_HOURS,
    OPTIONS,
    collect_tombstones,
    is_gone_everywhere,
    put_and_delete,
)
from tests.support.scenarios.commands import MEMBERS, call_with_contexts, each_always_writable_kind
from tests.support.scenarios.links import EU, US, between_regions, two_regions
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import record_at

pytestmark = pytest.mark.cheap_cases

# --- A pop, a counter reset or a write with a context keeps an expired value whose TTL another region extended.


CASES: list[tuple[str, str, str, Any]] = [
    ("INCRBY @ 100", "GETSET @ 0", "GET @", b"100"),
    ("INCRBY @ 100", "INCR @; GETSET @ 0; INCRBY @ 2", "GET @", b"102"),
    ("INCRBY @ 100", "INCR @; SET @ 0 GET; INCR @; GETSET @ 0", "GET @", b"100"),
    ("ZINCRBY @ 100 a", "ZINCRBY @ 1 a; ZPOPMIN @", "ZSCORE @ a", b"100"),
    ("ZADD @ 100 a", "ZINCRBY @ 1 a; ZPOPMIN @", "ZSCORE @ a", b"100"),
    ("INCRBY @ 100", "INCR @; KV.DEL @ CTX ?", "GET @", b"100"),
    ("INCRBY @ 100", "KV.DEL @ CTX ?", "GET @", b"100"),
    ("INCRBY @ 100", "INCR @; KV.PUT @ 0 CTX ?; INCR @; KV.PUT @ 5 CTX ?", "GET @", b"105"),
    ("INCRBY @ 100", "INCR @; KV.PUT @ 0 CTX ?; KV.PUT @ 5 CTX !", "GET @", b"105"),
    ("SADD @ a", "SADD @ b; KV.DEL @ CTX ?", "SMEMBERS @", [b"a"]),
    ("PFADD @ a b c", "PFADD @ d; KV.DEL @ CTX ?", "PFCOUNT @", 3),
]


def extend_ttl_just_before_expiry(cluster: RedisCluster, number: int, creation: str, change: str = "PERSIST @") -> None:
    lines = on_numbered_key(number, f"{creation}; PEXPIRE @ 2000; wait 1950")
    cluster.call(EU, lines.replace("RETRIED", f"TIMEOUT 1000@{cluster.world.now_ms:.0f}:1001"))
    assert cluster.call(US, on_numbered_key(number, f"{change}")) == 1
    assert cluster.call(EU, on_numbered_key(number, "wait 50; EXISTS @")) == 0


@pytest.mark.extended
@each_always_writable_kind
def test_writes_after_an_expiry_keep_the_values_that_no_client_has_seen(conflicts: str) -> None:
    cluster = two_regions()
    cluster.call(EU, f"KV.BUCKET b conflicts={conflicts}; wait 2000")
    found = []
    for number, (creation, writes, read, _) in enumerate(CASES):
        extend_ttl_just_before_expiry(cluster, number, creation)
        assert not isinstance(call_with_contexts(cluster, EU, number, writes), Exception), writes
        found.append([cluster.call(node, on_numbered_key(number, f"wait 1000; {read}")) for node in (EU, US)])
    assert found == [[case[3]] * 2 for case in CASES]


@pytest.mark.slow
def test_an_expired_value_never_returns_unless_its_ttl_was_extended() -> None:
    cluster = two_regions()
    found = []
    for number, (creation, writes, read, _) in enumerate(CASES):
        extend_ttl_just_before_expiry(cluster, number, creation, "EXISTS @")
        call_with_contexts(cluster, EU, number, writes)
        found.append(cluster.call(US, on_numbered_key(number, f"wait 1000; {read}")))
    assert found == [b"0", b"2", b"0", None, None, None, None, b"5", b"5", [], 0]


@pytest.mark.parametrize("creation", ["SET @ milk", "KV.PUT @ milk OP 7", "KV.PUT @ milk OP 7 RETRIED"])
@pytest.mark.parametrize(
    ("writes", "values"),
    [
        ("KV.PUT @ tea CTX ?; KV.PUT @ eggs CTX ?", [b"milk", b"eggs"]),
        ("KV.PUT @ tea CTX ?; KV.PUT @ eggs CTX !", [b"milk", b"eggs"]),
        ("KV.DEL @ CTX ?", [b"milk"]),
        ("INCR @; KV.DEL @ CTX ?", [b"milk"]),
    ],
)
def test_a_write_with_a_context_keeps_an_expired_string_that_it_did_not_read(
    creation: str, writes: str, values: list[bytes]
) -> None:
    cluster = two_regions()
    extend_ttl_just_before_expiry(cluster, 0, creation)
    call_with_contexts(cluster, EU, 0, writes)
    assert [row[0] for row in cluster.call(US, on_numbered_key(0, "wait 1000; KV.GET @"))[1]] == values


@pytest.mark.extended
def test_a_write_with_a_context_keeps_an_unseen_persisted_string() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, "SET @ milk EX 2"))
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.first, on_numbered_key(0, "PERSIST @; wait 2500"))
    for _ in range(20):
        call_with_contexts(cluster, cluster.second, 0, "KV.PUT @ tea CTX ?; PEXPIRE @ 5")
        cluster.world.run(10)
    record = record_at(cluster, cluster.second, b"{k}0")
    assert (len(record.siblings), len(record.clock)) == (2, 2)
    cluster.heal()
    assert cluster.call(cluster.second, on_numbered_key(0, "wait 5000; GET @")) == b"milk"


@pytest.mark.slow
@each_always_writable_kind
@pytest.mark.parametrize(("change", "old"), [("PERSIST @", 2_000), ("EXISTS @", 0)])
def test_a_write_with_a_context_keeps_the_expired_members_of_a_large_collection(
    conflicts: str, change: str, old: int
) -> None:
    cluster = two_regions()
    cluster.call(EU, f"KV.BUCKET b conflicts={conflicts}; wait 2000")
    for number, (before, after) in enumerate([("PING", "PING"), ("SADD @ b", "PING"), ("SADD @ b", "SADD @ c")]):
        extend_ttl_just_before_expiry(cluster, number, f"SADD @ {MEMBERS}", change)
        context = cluster.call(EU, on_numbered_key(number, f"{before}; KV.GET @"))[0].decode()
        assert not isinstance(cluster.call(EU, on_numbered_key(number, f"{after}; KV.DEL @ CTX {context}")), Exception)
        assert cluster.call(US, on_numbered_key(number, "wait 3000; SCARD @")) == old + (after != "PING")


@pytest.mark.extended
def test_a_write_with_a_context_keeps_the_expired_counters_of_a_large_collection() -> None:
    cluster = two_regions()
    cluster.call(US, on_numbered_key(0, "ZINCRBY @ 100 a; wait 500"))
    extend_ttl_just_before_expiry(cluster, 0, "ZADD @ " + " ".join([f"1 m{number}" for number in range(500)]))
    assert not isinstance(call_with_contexts(cluster, EU, 0, "ZINCRBY @ 1 a; KV.DEL @ CTX ?"), Exception)
    assert [cluster.call(US, on_numbered_key(0, f"wait 1000; {read}")) for read in ("ZSCORE @ a", "ZCARD @")] == [
        b"100",
        501,
    ]


def test_a_copy_command_keeps_an_expired_string_whose_ttl_may_have_been_extended() -> None:
    cluster = two_regions()
    cluster.call(EU, on_numbered_key(0, "SET @x tea"))
    extend_ttl_just_before_expiry(cluster, 0, "SET @ milk")
    assert cluster.call(EU, on_numbered_key(0, "COPY @x @")) == 1
    assert [row[0] for row in cluster.call(US, on_numbered_key(0, "wait 1000; KV.GET @"))[1]] == [b"milk", b"tea"]


@pytest.mark.parametrize("drain", ["GETDEL @", "GETSET @ 0"])
def test_batched_resets_and_increments_add_up_on_a_key_with_an_expired_counter(drain: str) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, "INCRBY @ 100; PEXPIRE @ 5; wait 10; INCR @"))
    lines = ["INCRBY @ 2", "INCRBY @ 4", drain, "INCRBY @ 8", drain, "INCRBY @ 16"]
    replies = race(cluster, *[(0, cluster.first, on_numbered_key(0, line)) for line in lines])
    taken = [int(reply) for reply in replies if isinstance(reply, bytes)]
    assert sum(taken) + int(cluster.call(cluster.second, on_numbered_key(0, "GET @")) or 0) == 31


def any_record_of(cluster: Any, number: int) -> Record:
    key = stored_key(cluster, b"{k}%d" % number)
    return next(filter(None, [node.storage.records.previous(key).record for node in cluster.nodes.values()]))


@pytest.mark.extended
@pytest.mark.parametrize("change", ["EXISTS @", "PERSIST @"])
def test_reusing_a_replys_context_does_not_revive_expired_elements(change: str) -> None:
    cluster = two_regions()
    for number, node in enumerate((1, 3, 5)):
        extend_ttl_just_before_expiry(
            cluster, number, "GETSET @ 50; INCR @", change
        )  # One actor writes the string and the element.
        value = call_with_contexts(cluster, node, number, "KV.DEL @ CTX ?; KV.PUT @ 4 CTX !; GET @")
        assert value == b"4"
        siblings = cluster.call(US, on_numbered_key(number, "wait 1000; KV.GET @"))[1]
        assert [one[0] for one in siblings] == ([b"4"] if change == "EXISTS @" else [b"50", b"5"])


@pytest.mark.extended
@pytest.mark.parametrize("more", ["", "; KV.PUT @ tea CTX ?", "; KV.PUT @ tea CTX !; KV.PUT @ tea CTX ?"])
def test_a_persisted_string_survives_when_sadd_recreates_its_key(more: str) -> None:
    cluster = two_regions()
    for number, node in enumerate((1, 3, 5)):
        cluster.call(node, on_numbered_key(number, "KV.PUT @ milk OP 7; PEXPIRE @ 2000; wait 1950"))
        assert cluster.call(US, on_numbered_key(number, "PERSIST @; wait 60")) == 1
        call_with_contexts(cluster, node, number, "SADD @ a; KV.PUT @ tea CTX ?" + more)
        check(any_record_of(cluster, number))
        assert [row[0] for row in cluster.call(US, on_numbered_key(number, "wait 1000; KV.GET @"))[1]] == [
            b"milk",
            b"tea",
        ]


@pytest.mark.slow
@pytest.mark.parametrize("creation", ["SET @ 50", "SET @ 50; INCR @"])
def test_a_key_that_keeps_expiring_stays_writable_and_small(creation: str) -> None:
    cluster = two_regions()
    cluster.call(EU, on_numbered_key(0, f"{creation}; PEXPIRE @ 500; wait 510"))
    for _ in range(SIBLINGS_MAX + 10):
        assert call_with_contexts(cluster, EU, 0, "KV.PUT @ 1 CTX ?; PEXPIRE @ 5") == 1
        cluster.world.run(400)
    record = any_record_of(cluster, 0)
    assert max(len(record.siblings), len(record.clock)) <= EXPIRED_STRINGS_MAX + 4


def test_a_context_is_accepted_after_its_version_was_garbage_collected() -> None:
    cluster = SmallCluster(options=OPTIONS)
    node = put_and_delete(cluster)[0]
    context = cluster.get(node, b"k").context
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)
    assert isinstance(cluster.put(node, b"k", b"v", context=replace(context, since=context.time)), PutResult)


@pytest.mark.slow
@each_always_writable_kind
def test_a_key_that_is_put_again_after_each_expiry_does_not_grow(conflicts: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, on_numbered_key(0, "HSET @ milk 1; EXPIRE @ 2"))
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.first, on_numbered_key(0, "PERSIST @; wait 2500"))
    for _ in range(80):
        assert call_with_contexts(cluster, cluster.second, 0, "KV.PUT @ 1 CTX ?; INCR @; PEXPIRE @ 5") == 1
        cluster.world.run(200)
    record = record_at(cluster, cluster.second, b"{k}0")
    check(record)
    assert len(record.elements) < 75
    assert b"hmilk" in [element.name for element in record.elements]


def test_another_region_accepts_the_context_of_a_recreated_key() -> None:
    cluster = two_regions()
    extend_ttl_just_before_expiry(cluster, 0, "INCRBY @ 100", "EXISTS @")
    context = cluster.call(EU, on_numbered_key(0, "INCR @; KV.GET @"))[0].decode()
    assert cluster.call(US, on_numbered_key(0, f"KV.PUT @ 5 CTX {context}; wait 1000; GET @")) == b"5"


@pytest.mark.extended
def test_retained_expired_elements_do_not_change_the_ttl_of_a_put() -> None:
    cluster = two_regions()
    extend_ttl_just_before_expiry(cluster, 0, "SADD @ a", "EXISTS @")
    context = cluster.call(EU, on_numbered_key(0, "SADD @ b; KV.GET @"))[0].decode()
    assert cluster.call(EU, on_numbered_key(0, f"EXPIRE @ 900; KV.PUT @ v CTX {context} TTL 100; TTL @")) == 100


@pytest.mark.parametrize(
    "write", ["KV.DEL @ CTX ?", "KV.PUT @ v CTX ?; KV.DEL @ CTX ?", "KV.DEL @ CTX ?; INCR @; KV.DEL @ CTX ?"]
)
@pytest.mark.parametrize("addition", ["SADD @ old", "INCR @", f"SADD @ {MEMBERS}"], ids=["set", "counter", "large"])
def test_retained_expired_values_keep_their_original_ttl(addition: str, write: str) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, addition))
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.second, on_numbered_key(0, "EXPIRE @ 2"))
    cluster.call(
        cluster.first, on_numbered_key(0, addition.replace("old", "far").replace(MEMBERS, "far") + "; wait 3000")
    )
    call_with_contexts(cluster, cluster.second, 0, f"{addition.replace('old', 'new').replace(MEMBERS, 'new')}; {write}")
    cluster.heal()
    assert cluster.call(cluster.first, on_numbered_key(0, "wait 5000; EXISTS @")) == 0


# --- A drain (a read and reset) of a counter keeps the increments made on the other side of a partition.


COUNTER_CREATIONS = ["SET @ 50 EX 3", "INCRBY @ 50; EXPIRE @ 3", "SET @ 49; INCR @; EXPIRE @ 3"]
WAIT_PAST_EXPIRY = "wait 3500"


def across_a_partition(
    cluster: RedisCluster, creation: str, minority: str, majority: str, key: int = 0
) -> bytes | None:
    """Create the key, run commands on each side of a partition, and return the key's value after healing."""
    cluster.call(cluster.first, on_numbered_key(key, creation))
    cluster.part(cluster.first, cluster.fallback)
    assert not isinstance(cluster.call(cluster.first, on_numbered_key(key, minority)), Exception)
    assert not isinstance(cluster.call(cluster.second, on_numbered_key(key, majority)), Exception)
    cluster.heal()
    cluster.world.run(5_000)
    values = {cluster.call(node, on_numbered_key(key, "GET @")) for node in cluster.nodes}
    assert len(values) == 1
    return values.pop()


# Each case: the majority's commands, then the total and the TTL after the minority's increment of 7 has arrived.
COUNTER_RESET_CASES = [
    (f"PERSIST @; {WAIT_PAST_EXPIRY}; GETSET @ 0", 7, -1),
    (f"EXPIRE @ 500; {WAIT_PAST_EXPIRY}; SET @ 0 KEEPTTL GET; INCR @", 8, 500),
    (f"EXPIRE @ 500; {WAIT_PAST_EXPIRY}; SET @ 0 EX 200 GET", 7, 200),
    (
        f"EXPIRE @ 500; {WAIT_PAST_EXPIRY}; GETSET @ 0; INCR @; EXPIRE @ 100; GETSET @ 10; GETSET @ 20; EXPIRE @ 300",
        27,
        300,
    ),
    (f"GETSET @ 0; {WAIT_PAST_EXPIRY}; GETSET @ 0", 7, -1),
    (f"GETSET @ 0; INCR @; {WAIT_PAST_EXPIRY}; GETSET @ 0; INCR @", 8, -1),
    (f"GETSET @ 0; EXPIRE @ 500; {WAIT_PAST_EXPIRY}; GETSET @ 0", 7, -1),
    (f"EXPIRE @ 500; {WAIT_PAST_EXPIRY}; SET @ 0 KEEPTTL GET; EXPIRE @ 400; INCR @", 8, 400),
    (f"EXPIRE @ 500; {WAIT_PAST_EXPIRY}; GETSET @ 0; GETEX @ EX 400; GETSET @ 0; PERSIST @; GETSET @ 0", 7, -1),
    ("SET @ 0 KEEPTTL GET; GETEX @ PX 2500; wait 1000; " * 6 + "GETEX @ EX 400", 7, 400),
    ("GETSET @ 0; PEXPIRE @ 2500; wait 500; INCR @; PEXPIRE @ 2500; wait 500; " * 6 + "GETSET @ 0", 7, -1),
    (f"EXPIRE @ 500; {WAIT_PAST_EXPIRY}; APPEND @ 0", 507, 500),
]


@pytest.mark.slow
@each_always_writable_kind
@pytest.mark.parametrize("creation", COUNTER_CREATIONS)
def test_a_counter_reset_keeps_increments_from_across_a_partition(conflicts: str, creation: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for key, (writes, total, ttl_s) in enumerate(COUNTER_RESET_CASES):
        assert across_a_partition(cluster, creation, "INCRBY @ 7", writes, key) == b"%d" % total, writes
        assert ttl_s - 15 <= cluster.call(cluster.first, on_numbered_key(key, "TTL @")) <= ttl_s, writes


@each_always_writable_kind
@pytest.mark.parametrize("creation", COUNTER_CREATIONS)
@pytest.mark.parametrize("drain", ["SET @ 0 EX 900 GET", "GETSET @ 0", "APPEND @ 0; EXPIRE @ 900; GETSET @ 0"])
def test_a_counter_reset_across_a_partition_keeps_unseen_increments_that_span_an_expiry(
    conflicts: str, creation: str, drain: str
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, on_numbered_key(0, creation.replace(" 3", " 6")))
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.first, on_numbered_key(0, "INCRBY @ 16; wait 100"))
    assert not isinstance(cluster.call(cluster.second, on_numbered_key(0, drain)), Exception)
    assert cluster.call(cluster.first, on_numbered_key(0, "wait 6500; INCRBY @ 32")) == 32
    cluster.heal()
    assert cluster.call(cluster.second, on_numbered_key(0, "wait 5000; GET @")) == b"48"


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(4))
def test_ttl_changes_that_race_with_counter_resets_lose_no_unseen_increment(seed: int) -> None:
    """A TTL change rewrites the counter's `LATEST` element, and must keep the increment made on the minority side."""
    cluster, rng = tagged_cluster(), Random(seed)
    majority = sorted(set(cluster.nodes) - {cluster.first, cluster.fallback})
    cluster.call(cluster.first, on_numbered_key(0, "INCRBY @ 50; EXPIRE @ 6"))
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.first, on_numbered_key(0, "INCRBY @ 7; wait 1500"))
    for _ in range(14):
        lines = ["SET @ 0 KEEPTTL GET", "GETEX @ PX 4500", "INCRBY @ 0"][: rng.choice([2, 3])]
        race(cluster, *[(rng.randrange(3), rng.choice(majority), on_numbered_key(0, line)) for line in lines])
        cluster.world.run(900)
    cluster.call(cluster.second, on_numbered_key(0, "PERSIST @"))
    cluster.heal()
    assert cluster.call(cluster.second, on_numbered_key(0, "wait 5000; GET @")) == b"7"


@pytest.mark.parametrize(
    ("creation", "drain", "later"),
    [
        ("INCRBY @ 50; PERSIST @", "SET @ 0 KEEPTTL GET", "SET @ 5; INCR @"),
        ("SET @ 50 EX 1000", "APPEND @ 0", "DEL @; HSET @ a b"),
    ],
)
def test_a_write_that_replaces_a_counter_does_not_inherit_the_counters_ttl(
    creation: str, drain: str, later: str
) -> None:
    cluster = tagged_cluster("conflicts=lww ttl=10")
    cluster.call(cluster.first, on_numbered_key(0, creation))
    cluster.part(cluster.first, cluster.fallback)
    assert not isinstance(cluster.call(cluster.second, on_numbered_key(0, drain)), Exception)
    assert not isinstance(cluster.call(cluster.first, on_numbered_key(0, f"{later}; wait 12000")), Exception)
    cluster.heal()
    assert cluster.call(cluster.second, on_numbered_key(0, "wait 5000; EXISTS @")) == 0


@pytest.mark.parametrize("renewal", ["INCR @", "GETSET @ 0"])
def test_a_write_renews_the_bucket_ttl_of_increments_made_across_a_partition(renewal: str) -> None:
    writes = f"wait 6000; {renewal}; wait 6000; GETSET @ 0"
    assert across_a_partition(tagged_cluster("ttl=10"), "INCRBY @ 50", "INCRBY @ 7", writes) == b"7"


@pytest.mark.slow
def test_a_counter_reset_counts_no_expired_increments() -> None:
    own_expiry, drain_twice = "EXPIRE @ 1; INCRBY @ 7", f"{WAIT_PAST_EXPIRY}; GETSET @ 0; GETSET @ 0"
    new_counter, drain = (
        f"{WAIT_PAST_EXPIRY}; INCR @; EXPIRE @ 500; GETSET @ 0",
        f"PERSIST @; {WAIT_PAST_EXPIRY}; GETSET @ 0",
    )
    # Maps the commands (before the partition, on the minority side, on the majority side) to the final value.
    expected = {
        ("SET @ 50", own_expiry, drain_twice): b"0",
        ("INCRBY @ 50", own_expiry, drain_twice): b"0",
        ("INCRBY @ 50; EXPIRE @ 500", own_expiry, drain_twice): b"0",
        # A merge cannot tell this TTL from one that a counter reset has extended, so the longer TTL wins.
        ("SET @ 50 EX 500", own_expiry, f"{WAIT_PAST_EXPIRY}; GETSET @ 0"): b"7",
        **{(creation, "INCRBY @ 7", new_counter): b"0" for creation in COUNTER_CREATIONS},
        (COUNTER_CREATIONS[1], "INCRBY @ 7", f"{drain}; PEXPIRE @ 100"): None,
        (COUNTER_CREATIONS[1], "INCRBY @ 7", f"{drain}; INCR @; PEXPIRE @ 100"): None,
        (COUNTER_CREATIONS[1], "INCRBY @ 7", f"{drain}; SET @ 1 PX 100 GET"): None,
    }
    cluster = tagged_cluster()
    assert {case: across_a_partition(cluster, *case, key) for key, case in enumerate(expected)} == expected


@pytest.mark.extended
@pytest.mark.parametrize("creation", COUNTER_CREATIONS)
def test_a_counter_reset_keeps_the_increments_of_a_healthy_region(creation: str) -> None:
    cluster = two_regions()
    cluster.postpones = between_regions(400)
    cluster.call(EU, on_numbered_key(0, f"{creation}; wait 2900"))
    assert cluster.call(US, on_numbered_key(0, "INCRBY @ 7")) == 57
    assert cluster.call(EU, on_numbered_key(0, "PERSIST @; wait 150; GETSET @ 0")) == b"50"
    assert [cluster.call(node, on_numbered_key(0, "wait 2000; GET @")) for node in (EU, US)] == [b"7", b"7"]


@pytest.mark.extended
@pytest.mark.sources
def test_the_tests_catch_a_counter_reset_that_hides_increments() -> None:
    with caught("a-drain-hides-concurrent-increments"):
        test_a_counter_reset_keeps_the_increments_of_a_healthy_region(COUNTER_CREATIONS[0])


@pytest.mark.parametrize(
    ("writes", "has_elements"),
    [
        ("INCR @; EXPIRE @ 500; GETSET @ 0", True),
        ("INCR @; GETSET @ 0", False),
        ("INCR @; EXPIRE @ 500; GETSET @ text", False),
        ("INCR @; EXPIRE @ 500; GETSET @ 0; SET @ 0", False),
    ],
)
def test_a_reset_counter_keeps_internal_elements_only_if_it_has_a_ttl(writes: str, has_elements: bool) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_numbered_key(0, f"{writes}; wait 100; PING"))
    record = record_at(cluster, cluster.second, b"{k}0")
    assert bool(record.elements) == has_elements


# --- A write does not expire with a key that was deleted before it.


@pytest.mark.parametrize("properties", ["conflicts=siblings", "conflicts=lww ttl=300"])
@pytest.mark.parametrize(
    "write", ["INCR b:k", "HINCRBY b:k a 1", "ZINCRBY b:k 1 a", "HSET b:k a 1", "SADD b:k a", "ZADD b:k 1 a"]
)
def test_a_recreated_key_does_not_inherit_the_ttl_of_the_deleted_key(properties: str, write: str) -> None:
    cluster = RedisCluster(properties, "strict=true")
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
