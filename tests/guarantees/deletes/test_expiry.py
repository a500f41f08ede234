"""An expired value stays expired on every node."""

from collections.abc import Iterator
from itertools import product

import pytest

from quorate.base.limits import CLOCK_SKEW_MAX_MS
from quorate.base.ports import Space
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record import Dot, Record, Sibling, decode_record
from quorate.interface.store import ExpiryRequest, ExpiryResult, KeysPage, KeysRequest
from quorate.node.upkeep.tombstones.rules import is_collectable
from quorate.values.expiry.strings import change_expiry
from tests.support.clusters.exchange_cluster import run_exchange, stored_bodies
from tests.support.clusters.redis_cluster import RedisCluster, on_numbered_key, tagged_cluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.collecting import (
    GRACE_HOURS,
    OPTIONS,
    QUIET_MS,
    collect_tombstones,
    is_gone_everywhere,
    lose_hints,
    sweep,
)
from tests.support.scenarios.commands import each_bucket_kind

# --- The expiry is part of the version, so repair neither revives a value nor makes a tombstone for it. Compare
# basho/riak#981, Swift launchpad 1652323.


def coordinated_dots(cluster: SmallCluster) -> Iterator[Dot]:
    """Return the dots of all writes that any node has coordinated and still remembers."""
    for number in cluster.nodes:
        for body in stored_bodies(cluster, number).values():
            record = decode_record(body)
            yield from record.clock.items()


def stored_epoch_states(cluster: SmallCluster) -> list[bytes]:
    return [engine.data[Space.META, b"epochs"] for engine in cluster.engines.values()]


def list_keys(cluster: SmallCluster, node: int) -> list[bytes]:
    page = cluster.call(lambda reply: cluster.nodes[node].keys(KeysRequest(b"b"), reply))
    assert isinstance(page, KeysPage)
    return page.keys


@pytest.mark.extended
def test_a_replica_that_missed_tombstone_collection_returns_no_expired_value() -> None:
    cluster = SmallCluster(options=OPTIONS)
    assert isinstance(cluster.put(1, b"k", b"short", ttl_ms=1_000), PutResult)
    write_replicas = cluster.preference_list(b"k")[0]
    cluster.world.run(1_100)
    cluster.wait(hours=GRACE_HOURS + 1)
    before, ceilings = set(coordinated_dots(cluster)), stored_epoch_states(cluster)
    sweep(cluster)
    for other in write_replicas[:2]:
        cluster.cut(other, write_replicas[2])
    cluster.world.run(QUIET_MS + 60_000)
    cluster.heal()
    cluster.world.run(5_000)
    assert cluster.bodies(b"k")[write_replicas[2] - 1] is not None
    run_exchange(cluster, write_replicas[0], write_replicas[2])
    assert cluster.bodies(b"k")[write_replicas[0] - 1] is not None, "repair copies what there is"
    for number in write_replicas:
        assert cluster.values(number, b"k", r=3) == []
        assert list_keys(cluster, number) == []
    run_exchange(cluster, write_replicas[1], write_replicas[2])
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)
    assert set(coordinated_dots(cluster)) <= before
    assert stored_epoch_states(cluster) == ceilings, "no version was minted"


def test_an_overwritten_value_does_not_return_when_its_successor_expires() -> None:
    """A replica missed the value with the TTL, and still holds the previous value, which has none."""
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = cluster.preference_list(b"k")[0]
    cluster.put(write_replicas[0], b"k", b"old", w=3)
    read = cluster.get(write_replicas[0], b"k", r=3)
    assert isinstance(read, GetResult)
    cluster.kill(write_replicas[2])
    assert isinstance(cluster.put(write_replicas[0], b"k", b"short", context=read.context, ttl_ms=1_000), PutResult)
    lose_hints(cluster, write_replicas[0])
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    cluster.join(write_replicas[2])
    cluster.world.run(15_000)
    assert cluster.bodies(b"k")[write_replicas[2] - 1] != cluster.bodies(b"k")[write_replicas[0] - 1]
    assert cluster.values(write_replicas[0], b"k", r=3) == []
    run_exchange(cluster, write_replicas[2], write_replicas[0])
    run_exchange(cluster, write_replicas[2], write_replicas[1])
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)
    for number in write_replicas:
        assert cluster.values(number, b"k", r=3) == []


def test_expiry_follows_the_clock_of_the_node_that_answers() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.put(1, b"k", b"short", ttl_ms=1_000)
    cluster.world.run(900)
    assert cluster.values(2, b"k") == [b"short"]
    assert list_keys(cluster, 2) == [b"k"]
    cluster.ports[2].skew_ms += 200
    assert cluster.values(2, b"k", r=3) == []
    assert list_keys(cluster, 2) == []
    assert cluster.values(1, b"k") == [b"short"], "by another clock it has not expired yet"


def test_a_listing_uses_the_answering_nodes_clock_even_if_that_node_holds_no_replica() -> None:
    cluster = SmallCluster(size=4, options=OPTIONS)
    cluster.put(1, b"k", b"short", ttl_ms=1_000)
    write_replicas, (outsider, *_) = cluster.preference_list(b"k")
    cluster.world.run(500)
    for home in write_replicas:
        cluster.ports[home].skew_ms += 1_000
    assert list_keys(cluster, outsider) == [b"k"]
    assert list_keys(cluster, write_replicas[0]) == []
    for home in write_replicas:
        cluster.ports[home].skew_ms -= 2_000
    cluster.world.run(600)
    assert list_keys(cluster, outsider) == []
    assert list_keys(cluster, write_replicas[0]) == [b"k"]


# --- An expiry time in the past removes the key on nodes with slower clocks too.


def with_a_slow_clock(conflicts: str) -> RedisCluster:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.ports[cluster.second].skew_ms -= 500
    return cluster


@each_bucket_kind
def test_a_ttl_change_that_arrives_too_late_expires_the_key(conflicts: str) -> None:
    cluster = with_a_slow_clock(conflicts)
    for key, written in enumerate(["SET @ v", "SET @ 1; INCR @", "INCR @", "SADD @ a"]):
        cluster.call(cluster.first, on_numbered_key(key, f"wait 2000; {written}"))
        replies: list[object] = []
        request = ExpiryRequest(b"b", b"{k}%d" % key, cluster.ports[cluster.first].wall_ms() - 1_000)
        cluster.nodes[cluster.first].change_expiry(request, replies.append)
        cluster.world.run(50)
        assert isinstance(replies[0], ExpiryResult)
        assert cluster.call(cluster.second, on_numbered_key(key, "PEXPIRETIME @")) == -2, written


@pytest.mark.extended
@each_bucket_kind
def test_an_expiry_in_the_past_removes_the_key_immediately(conflicts: str) -> None:
    cluster = with_a_slow_clock(conflicts)
    first, second = cluster.first, cluster.second
    deduplication = ["SET @ w PXAT 1", "SET @ w GET EXAT 1", "GETEX @ PXAT 1"]
    for key, (written, ending) in enumerate(product(["SET @ v", "SET @ 1; INCR @"], deduplication)):
        if conflicts == "none":
            assert cluster.call(first, on_numbered_key(key, f"{written}; MULTI; {ending}; EXISTS @; EXEC"))[1] == 0
            assert cluster.call(second, on_numbered_key(key, "EXISTS @")) == 0
        cluster.call(first, on_numbered_key(key, f"{written}; {ending}"))
        transcript = [(second, "EXISTS @", 0), (first, "INCR @", 1), (second, "PEXPIRETIME @", -1)]
        assert [
            (node, line, cluster.call(node, on_numbered_key(key, line))) for node, line, _ in transcript
        ] == transcript


def test_an_expiry_time_far_in_the_past_does_not_skip_the_tombstone_grace_period() -> None:
    now_ms = 1_000 * CLOCK_SKEW_MAX_MS
    ended = change_expiry(Record({1: 1}, [Sibling(1, 1, 1 << 16, b"v")]), 1, now_ms, False)
    assert not is_collectable(ended, now_ms - CLOCK_SKEW_MAX_MS)
    assert is_collectable(ended, now_ms)
