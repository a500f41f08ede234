"""A retried put or delete of a whole collection keeps the writes that came after its first attempt."""

from typing import Any

import pytest
from msgspec.structs import replace

from quorate.base.admission.limit import PEER, Limit
from quorate.base.failure import Failure
from quorate.base.limits import CLOCK_SKEW_MAX_MS, GRACE_DEFAULT_MS
from quorate.dynamo.requests import PutResult
from quorate.values.elements.elements import HASH
from quorate.values.elements.media_types import MEDIA_TYPES
from quorate.values.plain.operations import OUTCOME_FORGOTTEN_ERROR
from quorate.values.requests import PutRequest
from tests.support.clusters.paged_cluster import cluster_of
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.scenarios.commands import EVERY_TYPE, collection_json, each_always_writable_kind, each_bucket_kind
from tests.support.scenarios.counted_members import (
    erase_key_at,
    filter_messages,
    heal_and_converge,
    increment_scores,
    run_command,
)
from tests.support.scenarios.long_commands import put_at_coordinator

pytestmark = pytest.mark.cheap_cases

# --- Puts of a collection, and of its parts.


JSON_BY_TYPE = {
    "hash": '{"f":"100","a":1}',
    "set": '["f","a"]',
    "sorted-set": '{"f":100,"a":1.5}',
    "list": '["f","a"]',
    "stream": '{"entries":[["1-0",["f","a"]]]}',
}


def send_attempt(cluster: RedisCluster, kind: str, age_ms: int = 0, options: str = "", document: str = "") -> Any:
    """Send the first attempt of a collection put. With `age_ms`, send a retry of that age instead."""
    limit = f"TIMEOUT 1000@{cluster.world.now_ms:.0f}:{min(1_000_000, 1001 + age_ms // 100)}" if age_ms else ""
    line = (
        f"KV.PUT b:k {document or JSON_BY_TYPE[kind]} TYPE application/vnd.quorate.{kind}+json OP 7 {options} {limit}"
    )
    return cluster.call(cluster.fallback if age_ms else cluster.first, line)


def values_and_expiries(cluster: RedisCluster) -> list[tuple[bytes, int]]:
    return [(one[0], one[3]) for one in cluster.call(cluster.second, "KV.GET b:k")[1]]


@pytest.mark.parametrize(
    ("conflicts", "kind", "later"),
    [
        *[
            (one, "hash", later)
            for one in ("siblings", "lww", "none")
            for later in ("HINCRBY b:k f 5", "DEL b:k", "EXPIRE b:k 100")
        ],
        ("siblings", "set", "SREM b:k f a"),
        ("lww", "sorted-set", "ZREM b:k f"),
        ("siblings", "hash", "SET b:k text"),
        ("none", "list", "LPOP b:k"),
        ("none", "list", "LPOP b:k 2"),
        ("none", "set", "RENAME b:k b:other"),
        ("none", "set", "PEXPIRE b:k 100"),
        ("none", "stream", "XADD b:k 2-0 g b"),
    ],
)
@pytest.mark.parametrize("age_ms", [3_000, 2 * CLOCK_SKEW_MAX_MS])
def test_a_retried_collection_write_keeps_later_writes(conflicts: str, kind: str, later: str, age_ms: int) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    assert isinstance(send_attempt(cluster, kind), bytes)
    cluster.call(cluster.second, f"{later}; wait 3000; PING")
    before = values_and_expiries(cluster)
    assert OUTCOME_FORGOTTEN_ERROR in str(send_attempt(cluster, kind, age_ms))
    assert values_and_expiries(cluster) == before


@each_bucket_kind
def test_a_retried_collection_put_does_not_restore_a_removed_member(conflicts: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    send_attempt(cluster, "set")
    assert cluster.call(cluster.second, "SREM b:k f") == 1
    assert OUTCOME_FORGOTTEN_ERROR in str(send_attempt(cluster, "set", 100))
    assert cluster.call(cluster.second, "SMEMBERS b:k") == [b"a"]


@pytest.mark.parametrize(("conflicts", "kind"), [("siblings", "hash"), *[("none", kind) for kind in JSON_BY_TYPE]])
@pytest.mark.parametrize("options", ["", "TTL 0", "TTL 100", "PXAT {}"])
def test_a_retried_collection_put_succeeds_if_the_key_already_holds_its_value(
    conflicts: str, kind: str, options: str
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    options = options.format(cluster.ports[1].wall_ms() + 100_000)
    send_attempt(cluster, kind, 0, options)
    cluster.world.run(3_000)
    before = values_and_expiries(cluster)
    assert isinstance(send_attempt(cluster, kind, 3_100, options), bytes)
    assert values_and_expiries(cluster) == before


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("earlier", ["PING", f"HSET b:k old 1; wait {CLOCK_SKEW_MAX_MS + 4_000}; PING"])
def test_a_retried_collection_put_is_applied_if_its_first_attempt_never_arrived(conflicts: str, earlier: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.call(cluster.second, earlier)
    assert OUTCOME_FORGOTTEN_ERROR in str(send_attempt(cluster, "hash", GRACE_DEFAULT_MS + 100_000_000))
    assert isinstance(send_attempt(cluster, "hash", 3_000), bytes)
    assert cluster.call(cluster.second, "HKEYS b:k") == [b"a", b"f"]


@pytest.mark.parametrize(
    ("kind", "part", "size", "removal"),
    [
        ("set", '["x","y","z"]', "SCARD b:k", "SREM b:k x"),
        ("sorted-set", '{"x":1,"y":2,"z":3}', "ZCARD b:k", "ZREM b:k x"),
        ("list", '["x","y","z"]', "LLEN b:k", "RPOP b:k"),
        ("stream", '{"entries":[["2-0",["f","x"]],["3-0",["f","y"]],["4-0",["f","z"]]]}', "XLEN b:k", "XDEL b:k 2-0"),
    ],
)
def test_a_retried_part_of_a_large_put_is_applied_once(kind: str, part: str, size: str, removal: str) -> None:
    cluster = RedisCluster("conflicts=none")
    retry = f"KV.PUTPART b:k 2 application/vnd.quorate.{kind}+json {part} RETRY"
    send_attempt(cluster, kind)
    before = cluster.call(1, size)
    assert cluster.call(1, retry) == b"OK" and cluster.call(1, size) == before + 3
    assert cluster.call(1, f"{removal}; {retry}") == b"OK" and cluster.call(1, size) == before + 2
    assert OUTCOME_FORGOTTEN_ERROR in str(cluster.call(1, f"DEL b:k; {retry}")) and not cluster.call(1, "EXISTS b:k")


def putpart_command(kind: str, begin: int, end: int) -> str:
    """Return a KV.PUTPART command that has a TTL option, no context and no retry mark."""
    return f"KV.PUTPART b:k {begin} application/vnd.quorate.{kind}+json {collection_json(kind, begin, end)} TTL 0"


@pytest.mark.parametrize(("conflicts", "kind"), EVERY_TYPE)
@pytest.mark.parametrize("members", [100, 1_000])
def test_retrying_the_first_part_of_a_large_put_keeps_the_later_parts(conflicts: str, kind: str, members: int) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    send_attempt(cluster, kind, document=collection_json(kind, 0, members))
    expiry_ms = cluster.call(1, "EXPIRE b:k 100; PEXPIRETIME b:k")
    assert cluster.call(1, putpart_command(kind, members, members + 50)) == b"OK"
    before = values_and_expiries(cluster)
    assert isinstance(send_attempt(cluster, kind, 3_000, document=collection_json(kind, 0, members)), bytes)
    assert values_and_expiries(cluster) == before and before[0][1] == expiry_ms


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(
    ("members", "held", "then"),
    [
        (100, 101, "PING"),
        (100, 100, "HSET b:k more 1 5-0 changed"),
        (100, 100, "HSET b:k more 1 most 1; HDEL b:k 5-0"),
        (100, 100, f"wait {CLOCK_SKEW_MAX_MS + 4_000}; HSET b:k more 1"),
        (2, 2, "HSET b:k more 1"),
    ],
)
def test_existing_members_do_not_prove_that_a_retried_put_was_applied(
    conflicts: str, members: int, held: int, then: str
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.call(1, f"KV.PUT b:k {collection_json('hash', 0, held)} TYPE {MEDIA_TYPES[HASH]}; {then}")
    assert OUTCOME_FORGOTTEN_ERROR in str(
        send_attempt(cluster, "hash", 100, document=collection_json("hash", 0, members))
    )


@pytest.mark.parametrize(("conflicts", "kind"), EVERY_TYPE)
@pytest.mark.parametrize("left", [0, 1])
def test_a_part_of_a_large_put_is_not_appended_to_a_different_collection(conflicts: str, kind: str, left: int) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    if left:
        send_attempt(cluster, kind)
    before = values_and_expiries(cluster)
    assert isinstance(cluster.call(1, putpart_command(kind, 100, 150) + " RETRY" * left), Exception)
    assert values_and_expiries(cluster) == before


def test_a_put_part_can_extend_a_list_that_workers_are_popping() -> None:
    cluster = RedisCluster("conflicts=none")
    send_attempt(cluster, "list", document=collection_json("list", 0, 100))
    assert cluster.call(1, f"LPOP b:k 60; {putpart_command('list', 100, 150)}; LLEN b:k") == 90


# --- Retried puts and deletes without a context, on keys that also get increments.


DELETE_REQUEST = PutRequest(b"b", b"k", delete=True, operation=7)
RETRIED_DELETE = replace(DELETE_REQUEST, repeated=True, age_ms=5_000)
small_and_paged = pytest.mark.parametrize("counters", [2, 50])
marked_and_unmarked_retry = pytest.mark.parametrize(
    "retry", [RETRIED_DELETE, DELETE_REQUEST], ids=["marked", "unmarked"]
)


def is_unknown(result):
    return isinstance(result, Failure) and result.kind == "unknown"


@each_always_writable_kind
@small_and_paged
@marked_and_unmarked_retry
def test_a_retried_delete_keeps_members_that_were_added_later(conflicts, counters, retry):
    cluster = cluster_of(conflicts, 3, fanout=4, anti_entropy=True)
    first, _, third = cluster.preference_list(b"k")[0]
    assert isinstance(put_at_coordinator(cluster, third, DELETE_REQUEST), PutResult)
    cluster.world.run(50)
    increment_scores(cluster, first, range(counters), 5)
    run_command(cluster, first, "ZADD 1 plain")
    cluster.world.run(50)
    assert is_unknown(put_at_coordinator(cluster, third, retry))
    heal_and_converge(cluster)
    assert run_command(cluster, first, "ZCARD") == counters + 1
    assert run_command(cluster, third, "ZSCORE m1") == b"5"


@each_always_writable_kind
def test_a_retried_put_keeps_a_later_increment(conflicts):
    cluster = cluster_of(conflicts, 3, anti_entropy=True)
    first, _, third = cluster.preference_list(b"k")[0]
    put = PutRequest(b"b", b"k", b"10", operation=7)
    assert isinstance(put_at_coordinator(cluster, third, put), PutResult)
    assert run_command(cluster, first, "INCR") == 11
    cluster.world.run(50)
    put_at_coordinator(cluster, third, replace(put, repeated=True, age_ms=100))
    heal_and_converge(cluster)
    assert run_command(cluster, first, "GET") == b"11"


@each_always_writable_kind
@small_and_paged
def test_a_retried_delete_keeps_members_that_reach_its_coordinator_late(conflicts, counters):
    cluster = cluster_of(conflicts, 3, fanout=4)
    first, _, third = cluster.preference_list(b"k")[0]
    assert isinstance(put_at_coordinator(cluster, third, DELETE_REQUEST), PutResult)
    cluster.world.run(50)
    cluster.kill(third)
    increment_scores(cluster, first, range(counters), 5)
    cluster.come_back(third)
    coordinator = cluster.nodes[third].router
    limit = Limit(coordinator.ports.clock, PEER, 2_000)
    assert is_unknown(cluster.call(lambda reply: coordinator.route_put(RETRIED_DELETE, reply, limit, caught_up=True)))
    heal_and_converge(cluster)
    assert run_command(cluster, first, "ZCARD") == counters


@each_always_writable_kind
@small_and_paged
@marked_and_unmarked_retry
def test_a_retried_delete_has_an_unknown_outcome_if_older_members_remain(conflicts, counters, retry):
    cluster = cluster_of(conflicts, 3, fanout=4)
    first, _, third = cluster.preference_list(b"k")[0]
    increment_scores(cluster, first, range(counters), 5)
    run_command(cluster, first, "ZADD 1 plain")
    cluster.world.run(50)
    erase_key_at(cluster, third)
    filter_messages(cluster, lambda sender, _: sender == third)
    assert is_unknown(cluster.call(lambda reply: cluster.coordinate(third, DELETE_REQUEST, reply, 500)))
    del cluster.transmit
    cluster.world.run(5_000)
    assert run_command(cluster, third, "ZCARD") == counters + 1, "the first attempt has missed them"
    assert is_unknown(put_at_coordinator(cluster, third, retry))
    heal_and_converge(cluster)
    assert run_command(cluster, first, "ZCARD") == counters + 1
