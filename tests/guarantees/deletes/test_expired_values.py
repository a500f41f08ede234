"""Expired values give back their bytes within minutes. That loses no extension or write, and revives nothing."""

import pytest

from quorate.base.keyspace import storage_key
from quorate.base.limits import CLOCK_CHECK_INTERVAL_MS
from quorate.base.options import NodeOptions
from quorate.net.waits import run
from quorate.node.common.conditional_delete import delete_if_unchanged
from quorate.node.upkeep import scrub
from quorate.replica.tombstones.messages import HoldsReply
from quorate.values.versions.delete_causes import EXPIRED
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.scenarios.commands import each_always_writable_kind
from tests.support.scenarios.planted_bugs import caught

pytestmark = [pytest.mark.extended, pytest.mark.cheap_cases]

OPTIONS = NodeOptions(expired_kept_ms=2_400, page_fanout=4)
DELETED_MS = 6_000
VALUE = "payload" * 40
MEMBERS = [f"payload{number}" for number in range(40)]
WRITES = [
    f"SET @ {VALUE}",
    f"HSET @ field {VALUE}",
    f"HINCRBY @ {VALUE} 1",
    f"SADD @ {' '.join(MEMBERS)}",
    f"ZADD @ 1 {' 1 '.join(MEMBERS)}; ZINCRBY @ 1 payload1",
    f"HSET @ {' v '.join(MEMBERS)} v",
    f"SET @ old; DEL @; SADD @ {VALUE}",
]
each_kind = pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])


def cluster_of(conflicts, size=4, options=OPTIONS, **more):
    return RedisCluster(f"conflicts={conflicts}", size=size, options=options, **more)


def rows_with(cluster, text=b"payload"):
    engines = [engine for number, engine in cluster.engines.items() if cluster.ports[number].alive]
    return [row for engine in engines for row, value in engine.data.items() if text in row[1] + value]


@each_kind
@pytest.mark.parametrize(("size", "is_down"), [(4, False), (3, True), (4, True)])
def test_expired_values_of_every_type_leave_only_tombstones(conflicts, size, is_down):
    cluster = cluster_of(conflicts, size)
    if is_down:
        cluster.kill(3)
        cluster.world.run(2_000)
    writes = WRITES + [f"XADD @ * field {VALUE}", f"RPUSH @ {' '.join(MEMBERS)}"] * (conflicts == "none")
    for number, write in enumerate(writes):
        assert cluster.call(1 + number % 2, f"{write}; PEXPIRE @ 1000".replace("@", f"b:{number}")) == 1
    assert rows_with(cluster)
    cluster.wait(hours=0.02)
    cluster.world.run(30_000)
    assert rows_with(cluster) == rows_with(cluster, b"expires ") == []
    assert cluster.counter("expired_values_deleted") == len(writes)
    if is_down:
        cluster.come_back(3)
    assert cluster.call(3, "wait 2000; EXISTS " + " ".join(f"b:{number}" for number in range(len(writes)))) == 0


@pytest.mark.parametrize("fields", [[VALUE], MEMBERS])
def test_expired_hash_fields_are_removed_and_the_others_stay(fields):
    cluster = cluster_of("none")
    cluster.call(
        1, f"HSET b:k kept v {' v '.join(fields)} v; HPEXPIRE b:k 4000 FIELDS {len(fields)} {' '.join(fields)}"
    )
    cluster.world.run(30_000)
    assert rows_with(cluster) == []
    assert cluster.call(2, "HKEYS b:k") == [b"kept"]


@each_kind
def test_keys_without_a_ttl_and_small_values_need_no_timers(conflicts):
    cluster = cluster_of(conflicts)
    for number, write in enumerate([*WRITES, "SET @ small EX 1", "INCR @; DEL @; INCR @"]):
        cluster.call(1, write.replace("@", f"b:{number}"))
    cluster.apply_tails()
    assert rows_with(cluster, b"expires ") == []
    assert {node.ports.tasks["expired-values"].state for node in cluster.nodes.values()} == {"idle"}


def test_values_that_an_older_release_stored_without_timers_are_deleted(monkeypatch):
    with monkeypatch.context() as older:
        older.setattr(scrub, "_REVISION", 0)
        cluster = cluster_of("lww", 3)
        cluster.call(1, f"SET b:k {VALUE} EX 1; wait 100")
    timers = rows_with(cluster, b"expires ")
    for number, engine in cluster.engines.items():
        engine.write([(*row, None) for row in timers])
        cluster.kill(number)
        cluster.come_back(number)
    assert rows_with(cluster) and not rows_with(cluster, b"expires ")
    cluster.run_until(lambda: not rows_with(cluster), limit_ms=120_000, step_ms=1_000)


def test_a_renewed_ttl_has_few_timers_and_they_survive_a_restart():
    cluster = cluster_of("lww", 3)
    cluster.call(1, f"SET b:k {VALUE}" + "; EXPIRE b:k 30; wait 200" * 30)
    assert 3 <= len(rows_with(cluster, b"expires ")) <= 6
    for number in cluster.nodes:
        cluster.kill(number)
    cluster.come_back(*cluster.nodes)
    assert cluster.call(1, "wait 20000; EXISTS b:k") == 1
    cluster.world.run(10_000 + DELETED_MS)
    assert rows_with(cluster) == []


@each_kind
def test_many_expired_values_are_deleted_in_few_messages(conflicts):
    cluster = cluster_of(conflicts, 3)
    for number in range(600):
        cluster.put(1, b"%d" % number, VALUE.encode(), expiry_ms=cluster.nodes[1].ports.clock.wall_ms() + 9_000)
    cluster.wait(hours=1)
    cluster.sent.clear()
    cluster.world.run(DELETED_MS)
    assert rows_with(cluster) == []
    assert len(cluster.sent) < 600


@each_always_writable_kind
@pytest.mark.parametrize("write", WRITES[:2])
def test_a_key_survives_if_the_other_side_of_a_partition_has_extended_it(conflicts, write):
    cluster = cluster_of(conflicts)
    cluster.call(cluster.first, f"{write}; PEXPIRE @ 2000".replace("@", "b:k"))
    cluster.part(cluster.second, cluster.fallback)
    assert cluster.call(cluster.second, "EXPIRE b:k 40; wait 20000") == 1
    assert cluster.counter("expired_values_postponed") < 15, "retries back off"
    cluster.heal()
    assert cluster.call(cluster.first, "wait 5000; EXISTS b:k") == 1
    cluster.run_until(lambda: cluster.counter("expired_values_deleted"))


@each_always_writable_kind
@pytest.mark.parametrize("write", WRITES[:2])
def test_a_key_survives_if_it_crossed_a_partial_partition_and_was_extended_there(conflicts, write):
    cluster = cluster_of(conflicts, 5, anti_entropy=False)
    (first, *others), (far_fallback, _) = cluster.preference_list(b"{k}")
    for other in (*others, far_fallback):
        cluster.cut(first, other)
    for key in ("b:{k}extended", "b:{k}other"):
        cluster.call(first, f"wait 1000; {write}; PEXPIRE @ 5000".replace("@", key))
    assert cluster.call(others[0], "EXPIRE b:{k}extended 60; wait 20000") == 1
    deleted = cluster.nodes[first].ports.counters["expired_values_deleted"]
    cluster.heal()
    assert cluster.call(first, "wait 5000; EXISTS b:{k}extended") == 1
    assert deleted == 1, "the other key does not wait for the partition's end"


def test_a_replica_that_missed_an_extension_does_not_delete_the_key():
    cluster = cluster_of("lww", 3, anti_entropy=False)
    cluster.call(cluster.first, f"SET b:k {VALUE} PX 2000; wait 100")
    cluster.drops = lambda sender, target, message: target == cluster.first and VALUE in repr(message)
    assert cluster.call(cluster.second, f"PERSIST b:k; wait {DELETED_MS}") == 1
    cluster.drops = lambda *envelope: False
    assert cluster.values(cluster.first, b"k", r=3) == [VALUE.encode()]
    assert cluster.counter("expired_values_postponed")


@each_always_writable_kind
def test_a_key_survives_if_the_other_side_of_a_partition_has_written_it_later(conflicts):
    cluster = cluster_of(conflicts)
    cluster.part(cluster.second, cluster.fallback)
    cluster.call(cluster.first, f"wait 1000; SET b:k {VALUE} PX 500; wait 100")
    cluster.call(cluster.second, f"SET b:k later; wait {DELETED_MS}")
    assert rows_with(cluster) == []
    cluster.heal()
    assert cluster.call(cluster.first, "wait 5000; GET b:k") == b"later"


@each_always_writable_kind
def test_an_earlier_value_from_the_other_side_of_a_partition_does_not_return(conflicts):
    cluster = cluster_of(conflicts)
    cluster.part(cluster.second, cluster.fallback)
    cluster.call(cluster.second, "SET b:k earlier; wait 1000")
    cluster.call(cluster.first, f"SET b:k {VALUE} PX 500; wait {DELETED_MS}")
    assert rows_with(cluster) == []
    cluster.heal()
    assert cluster.call(cluster.first, "wait 5000; GET b:k") is None


@each_always_writable_kind
def test_a_write_survives_if_it_arrives_while_the_replicas_compare_the_expired_value(conflicts):
    cluster = cluster_of(conflicts)
    cluster.call(cluster.first, f"SET b:k {VALUE} PX 100")
    cluster.holds = lambda sender, target, message: isinstance(message, HoldsReply)
    cluster.run_until(lambda: len(cluster.held_back) == 2)
    cluster.call(cluster.first, "SET b:k new")
    cluster.release_held()
    assert cluster.call(cluster.second, "wait 1000; GET b:k") == b"new"
    assert cluster.counter("expired_values_postponed") == 1


@each_kind
def test_a_clock_that_jumps_ahead_deletes_nothing(conflicts):
    options = NodeOptions(expired_kept_ms=OPTIONS.expired_kept_ms, clock_check_interval_ms=CLOCK_CHECK_INTERVAL_MS)
    cluster = cluster_of(conflicts, options=options)
    cluster.call(1, f"SET b:k {VALUE} EX 600; wait 500")
    cluster.ports[cluster.preference_list(b"k")[0][0]].skew_ms += 3_600_000
    cluster.world.run(DELETED_MS)
    assert len(rows_with(cluster)) == 3


@each_always_writable_kind
def test_a_value_stays_if_the_clock_is_corrected_while_the_replicas_compare_it(conflicts):
    cluster = cluster_of(conflicts)
    cluster.call(1, f"SET b:k {VALUE} EX 600; wait 500")
    cluster.holds = lambda sender, target, message: isinstance(message, HoldsReply)
    cluster.ports[cluster.first].skew_ms += 3_600_000
    cluster.run_until(lambda: len(cluster.held_back) == 2)
    cluster.ports[cluster.first].skew_ms -= 3_600_000
    cluster.release_held()
    assert cluster.call(cluster.second, "wait 1000; GET b:k") == VALUE.encode()


def test_the_stored_reply_to_getex_does_not_keep_an_expired_value():
    cluster = cluster_of("none")
    cluster.call(cluster.fallback, f"SET b:k {VALUE}; GETEX b:k EX 1")
    cluster.wait(hours=1)
    cluster.run_until(lambda: not rows_with(cluster))


@each_kind
def test_an_expired_value_is_deleted_once_for_all_regions(conflicts):
    cluster = cluster_of(conflicts, 6, regions=("eu", "us"))
    cluster.call(1, f"SET b:k {VALUE} PX 500; wait {DELETED_MS}")
    assert rows_with(cluster) == []
    assert cluster.counter("expired_values_deleted") == 1


@each_kind
def test_the_index_rows_of_a_small_expired_value_are_removed(conflicts):
    cluster = cluster_of(conflicts)
    cluster.call(1, 'KV.INDEX CREATE b n n; wait 1000; SET b:k {"n":"payload"} EX 1; wait 500')
    assert len(rows_with(cluster)) > 3
    cluster.world.run(DELETED_MS)
    assert rows_with(cluster) == []


@each_kind
def test_a_conditional_delete_removes_only_the_version_that_it_names(conflicts):
    cluster = cluster_of(conflicts)
    node = cluster.nodes[cluster.second].router
    key = storage_key(node.place(node.view.bucket(b"b"), b"b", b"k")[0], b"b", b"k")
    digests = []
    for value in ("old", "new"):
        cluster.call(1, f"SET b:k {value}; wait 500")
        digests.append(node.storage.records.previous(key).digest)
    outcomes = []
    for digest, left in zip(digests, (b"new", None), strict=True):
        run(delete_if_unchanged(node, key, digest, lambda record: EXPIRED), outcomes.append)
        assert cluster.call(1, "wait 500; GET b:k") == left
    assert outcomes == [False, True]


@pytest.mark.sources
def test_each_planted_bug_is_caught():
    with caught("expired-values-are-emptied-in-place"):
        test_an_expired_value_is_deleted_once_for_all_regions("lww")
    with caught("expiry-trusts-one-replica"):
        test_a_replica_that_missed_an_extension_does_not_delete_the_key()
    with caught("expiry-ignores-unreachable-replicas"):
        test_a_key_survives_if_the_other_side_of_a_partition_has_extended_it("lww", WRITES[0])
    with caught("expiry-is-not-backdated"):
        test_a_key_survives_if_the_other_side_of_a_partition_has_written_it_later("lww")
    with caught("expiry-uses-the-context-of-a-read"):
        test_expired_values_of_every_type_leave_only_tombstones("siblings", 3, True)
    with caught("expiry-uncovers-older-values"):
        test_an_earlier_value_from_the_other_side_of_a_partition_does_not_return("siblings")
