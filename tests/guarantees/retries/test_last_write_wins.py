"""Under last-write-wins, a write that has lost stays in the record for its operation ids, and is never shown."""

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record import Sibling, decode_record
from quorate.node.upkeep.tombstones.rules import after_collection
from quorate.values.requests import PutRequest
from quorate.values.versions.losers import is_loser
from tests.support.clusters.redis_cluster import RedisCluster, on_numbered_key, tagged_cluster
from tests.support.scenarios.commands import read_token, values_after_healing
from tests.support.scenarios.steps import isolate, record_at, third_replica_of

KEY = b"{k}"
FAST_MS = 40_000


def stored_siblings(cluster: RedisCluster, node: int) -> list[Sibling]:
    return record_at(cluster, node, KEY).siblings


def after_a_lost_retry() -> RedisCluster:
    """Return a cluster in which the retry of a put has lost to a concurrent put. The first attempt is only on `first`,
    which has a fast clock and is cut off."""
    cluster = tagged_cluster("conflicts=lww")
    first, second, third = cluster.first, cluster.second, third_replica_of(cluster)
    isolate(cluster, first)
    cluster.part(second, cluster.fallback)
    cluster.world.run(2_000)
    cluster.ports[first].skew_ms = FAST_MS
    cluster.nodes[first].put(PutRequest(b"b", KEY, b"lost", operation=25, w=1), lambda _: None)
    cluster.world.run(50)
    assert isinstance(cluster.put(second, KEY, b"lost", operation=25, repeated=True, age_ms=50), PutResult)
    assert isinstance(cluster.put(third, KEY, b"7", w=1), PutResult)
    cluster.heal()
    isolate(cluster, first)
    cluster.world.run(5_000)
    return cluster


@pytest.mark.parametrize(
    ("lines", "left"),
    [
        ("DEL b:{k}", ()),
        ("GETDEL b:{k}", ()),
        ("SET b:{k} new", (b"new",)),
        ("APPEND b:{k} +", (b"7+",)),
        ("KV.DEL b:{k} CTX @", ()),
        ("KV.PUT b:{k} new CTX @", (b"new",)),
        ("INCR b:{k}; DEL b:{k}", ()),
        ("EXPIRE b:{k} 500; INCR b:{k}; GETSET b:{k} 0", (b"0",)),
        ("DEL b:{k}; SADD b:{k} a; DEL b:{k}", ()),
    ],
)
def test_a_later_write_replaces_all_attempts_of_a_put_that_lost_by_timestamp(
    lines: str, left: tuple[bytes, ...]
) -> None:
    cluster = after_a_lost_retry()
    assert cluster.values(cluster.second, KEY) == [b"7"]
    assert not isinstance(cluster.call(cluster.second, lines.replace("@", read_token(cluster))), Exception)
    assert not any(map(is_loser, stored_siblings(cluster, cluster.second)))
    assert values_after_healing(cluster) == {left}


@pytest.mark.parametrize(
    ("lines", "reply"),
    [
        ("INCR b:{k}; GET b:{k}", b"8"),
        ("PEXPIRE b:{k} 5; wait 10; EXISTS b:{k}", 0),
        ("PEXPIRE b:{k} 5; wait 10; PERSIST b:{k}; GET b:{k}", None),
        ("PEXPIRE b:{k} 5; wait 10; INCR b:{k}; GET b:{k}", b"1"),
        ("PEXPIRE b:{k} 5; wait 10; APPEND b:{k} +; GET b:{k}", b"+"),
        ("COPY b:{k} b:{k}2; GET b:{k}2", b"7"),
    ],
)
def test_a_write_that_lost_by_last_write_wins_stays_hidden(lines: str, reply: object) -> None:
    cluster = after_a_lost_retry()
    assert [one.value for one in stored_siblings(cluster, cluster.second) if is_loser(one)] == [b"lost"]
    assert cluster.call(cluster.second, lines) == reply


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_write_that_lost_by_last_write_wins_stays_hidden_after_a_bucket_conversion(conflicts: str) -> None:
    cluster = after_a_lost_race()
    cluster.call(cluster.second, f"KV.BUCKET b conflicts={conflicts}")
    cluster.until_steady()
    cluster.world.run(10_000)
    assert values_after_healing(cluster) == {(b"old",)}


def test_a_write_that_lost_by_last_write_wins_is_collected_like_a_tombstone() -> None:
    cluster = after_a_lost_retry()
    record, now_ms = record_at(cluster, cluster.second, KEY), cluster.ports[cluster.second].wall_ms()
    assert after_collection(record, now_ms - 60_000) is record
    assert [one.value for one in after_collection(record, now_ms).siblings] == [b"7"]


def after_a_lost_race() -> RedisCluster:
    """Return a cluster in which the put of `first` has lost, on another replica, to an acknowledged value from a fast
    clock. `first` had missed that value, and is cut off before the put's second round."""
    cluster = tagged_cluster("conflicts=lww")
    first, second = cluster.first, cluster.second
    cluster.ports[second].skew_ms = FAST_MS
    cluster.cut(first, second)
    cluster.cut(first, cluster.fallback)
    assert isinstance(cluster.put(second, KEY, b"old"), PutResult)
    cluster.delay_ms[first] = 50
    cluster.nodes[first].put(PutRequest(b"b", KEY, b"new", operation=25), lambda _: None)
    cluster.world.run(75)
    isolate(cluster, first)
    cluster.delay_ms.clear()
    cluster.world.run(1_500)
    return cluster


def test_a_quick_retry_replaces_an_older_value_from_a_fast_clock() -> None:
    cluster = after_a_lost_race()
    retried = cluster.put(third_replica_of(cluster), KEY, b"new", operation=25, repeated=True, age_ms=1_500)
    assert isinstance(retried, PutResult)
    assert values_after_healing(cluster) == {(b"new",)}


def test_a_late_retry_of_a_losing_put_has_an_unknown_outcome() -> None:
    cluster = after_a_lost_race()
    cluster.world.run(30_000)
    retried = cluster.put(third_replica_of(cluster), KEY, b"new", operation=25, repeated=True, age_ms=31_500)
    assert isinstance(retried, Failure) and retried.kind == "unknown"
    assert values_after_healing(cluster) == {(b"old",)}


RACED_KEY = b"{k}0"
YEAR_MS = 365 * 86_400_000


def race_puts(winner: str = "", third_misses_the_loser: bool = False) -> tuple[RedisCluster, int, int]:
    """Let a put at the first replica lose to the commands `winner`, or else to another put. Returns the cluster, the
    first replica and the third."""
    cluster = tagged_cluster("conflicts=lww", "w=1", "r=1")
    first, second, third = cluster.preference_list(RACED_KEY)[0]
    cluster.part(first)
    cluster.world.run(2_000)
    cluster.put(first, RACED_KEY, b"lost", w=1, operation=25)
    cluster.world.run(3)
    if winner:
        cluster.call(second, on_numbered_key(0, winner))
    else:
        cluster.put(second, RACED_KEY, b"7", w=1, operation=26)
    cluster.world.run(50)
    cluster.heal()
    for peer in set(cluster.nodes) - {third} if third_misses_the_loser else ():
        cluster.cut(third, peer)
    cluster.world.run(8_000)
    assert len(decode_record(cluster.bodies(RACED_KEY)[first - 1]).siblings) == 2
    return cluster, first, third


@pytest.mark.extended
@pytest.mark.parametrize("winner", ["SET @ 7", "SET @ 7; DEL @"])
@pytest.mark.parametrize("end", ["SREM @ a", "wait 30000"])
def test_a_losing_write_does_not_return_when_a_set_replaces_the_winner(winner: str, end: str) -> None:
    cluster, first, third = race_puts(winner, third_misses_the_loser=True)
    assert cluster.call(third, on_numbered_key(0, "SADD @x a; SUNIONSTORE @ @x; EXPIRE @ 30")) == 1
    cluster.heal()
    cluster.world.run(8_000)
    assert cluster.call(first, on_numbered_key(0, f"{end}; EXISTS @")) == 0


def test_retrying_a_put_that_won_by_timestamp_adds_no_sibling_and_keeps_the_ttl() -> None:
    cluster, first, _ = race_puts()
    assert cluster.call(first, on_numbered_key(0, "EXPIRE @ 500")) == 1
    assert cluster.put(first, RACED_KEY, b"7", operation=26, repeated=True, age_ms=8_200).siblings == 1
    assert cluster.call(first, on_numbered_key(0, "TTL @")) > 0


@pytest.mark.parametrize(
    ("winner", "addition", "left"), [("SET @ 7", "INCR @", [b"7"]), ("SET @ 7; DEL @", "SADD @ a", [])]
)
def test_a_losing_write_is_garbage_collected_from_a_collection(winner: str, addition: str, left: list[bytes]) -> None:
    cluster, first, _ = race_puts(winner)
    cluster.call(first, on_numbered_key(0, addition))
    record = after_collection(
        decode_record(cluster.bodies(RACED_KEY)[first - 1]), cluster.ports[first].wall_ms() + YEAR_MS
    )
    assert [sibling.value for sibling in record.siblings] == left
