"""A cache takes every write, stays near its size, and evicts only what its policy allows."""

import msgspec
import pytest

from quorate.base.databases import BUCKETS
from quorate.base.options import NodeOptions
from quorate.base.read_only import Cause
from quorate.net.messages import PeerReply
from quorate.node.upkeep.buckets import eviction, eviction_sampler
from quorate.replica.streamer import Chunk
from tests.support.clusters.redis_cluster import RedisCluster, Regions, drop
from tests.support.protocols.cluster_client import ClusterClient, server_of, session_of

pytestmark = pytest.mark.extended

VALUE = "x" * 2_000
CACHE = "max_size=100KB when_full=evict"
SESSIONS = [f"redis-db-{database}:session{number}" for database in (1, 2, 3) for number in range(8)]
each_kind = pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])


def write(cluster, line, count, pause_ms=50):
    client = session_of(cluster, 1)
    for number in range(count):
        reply = client.call(*line.replace("#", f"{number:03}").split())
        assert not isinstance(reply, Exception), (number, reply)
        cluster.world.run(pause_ms)
    cluster.world.run(3_000)


def kept(cluster, name, count):
    replies = session_of(cluster, 1).pipeline(*[f"EXISTS {name}".replace("#", f"{at:03}") for at in range(count)])
    return [number for number, reply in enumerate(replies) if reply == 1]


@each_kind
@pytest.mark.parametrize("is_down", [False, True])
def test_a_cache_keeps_its_newest_keys_and_its_size(conflicts, is_down):
    cluster = RedisCluster(f"conflicts={conflicts} {CACHE}")
    cluster.call(1, "SET other:k v")
    if is_down:
        cluster.kill(3)
    write(cluster, f"SET b:# {VALUE}", 150)
    if is_down:
        cluster.come_back(3)
        cluster.world.run(5_000)
    found = kept(cluster, "b:#", 150)
    assert 36 <= len(found) <= 46
    assert found[0] > 50
    assert found[-10:] == list(range(140, 150))
    assert sum(node.quotas.evictions[b"b"] for node in cluster.nodes.values()) == 150 - len(found)
    assert cluster.call(2, "EXISTS other:k") == 1


@pytest.mark.parametrize(("conflicts", "command"), [("siblings", "SADD"), ("lww", "HSET"), ("none", "RPUSH")])
def test_a_burst_of_collections_waits_for_eviction_instead_of_failing(conflicts, command):
    cluster = RedisCluster(f"conflicts={conflicts} {CACHE}", options=NodeOptions(page_fanout=4))
    write(cluster, f"{command} b:# " + " ".join(f"{at}{'x' * 400}" for at in range(12)), 120, pause_ms=10)
    assert 8 <= len(kept(cluster, "b:#", 120)) <= 20


def test_keys_with_the_nearest_expiry_go_first():
    cluster = RedisCluster(f"placement=together {CACHE}")
    write(cluster, f"SET b:long# {VALUE} EX 9000", 20)
    write(cluster, f"SET b:short# {VALUE} EX 900", 60)
    assert len(kept(cluster, "b:long#", 20)) == 20
    assert len(kept(cluster, "b:short#", 60)) < 26


@each_kind
def test_a_write_after_the_choice_of_its_key_survives(conflicts):
    cluster = RedisCluster(f"conflicts={conflicts} max_size=1KB when_full=evict", size=3)
    writer = session_of(cluster, cluster.first if conflicts == "none" else cluster.second)
    cluster.nodes[cluster.first].router.on_conditional_delete.append(lambda key, record: writer.send("SET b:k new"))
    assert cluster.call(1, f"SET b:k {VALUE}; wait 5000; GET b:k") == b"new"


def test_subscribers_and_tracking_clients_learn_of_an_eviction():
    cluster = RedisCluster()
    cluster.call(1, f"CONFIG SET notify-keyspace-events EA; SET b:k {VALUE}")
    server = server_of(cluster, 2)
    subscriber = ClusterClient(cluster, server)
    tracker = ClusterClient(cluster, server)
    subscriber.call("PSUBSCRIBE", "__keyevent*")
    tracker.pipeline("HELLO 3", "CLIENT TRACKING ON")
    tracker.call("GET", "b:k")
    cluster.call(1, "CONFIG SET maxmemory 1kb maxmemory-policy allkeys-lru evict-now yes; wait 3000; PING")
    assert [one[2:] for one in subscriber.pushed()] == [[b"__keyevent@0__:evicted", b"b:k"]]
    assert [b"invalidate", [b"b:k"]] in tracker.pushed()
    assert b"evicted_keys:1\r" in cluster.call(cluster.first, "INFO stats")


def test_allkeys_evicts_from_any_number_of_buckets_except_those_that_refuse():
    cluster = RedisCluster("when_full=refuse", size=3, partitions=4)
    cluster.call(1, "FLUSHALL; CONFIG SET maxmemory 400k maxmemory-policy allkeys-lru; SET b:k v; SELECT 1; SET k v")
    write(cluster, f"SET user#:page {VALUE}", 400, pause_ms=10)
    found = kept(cluster, "user#:page", 400)
    assert 180 < len(found) < 197
    assert found[0] > 100
    assert [cluster.call(1, "EXISTS b:k"), cluster.call(1, "SELECT 1; EXISTS k")] == [1, 0]


@each_kind
def test_a_volatile_policy_spares_keys_without_a_ttl_and_then_refuses(conflicts):
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.call(1, "CONFIG SET maxmemory 100k maxmemory-policy volatile-lru")
    write(cluster, f"SET b:job# {VALUE}", 20)
    write(cluster, f"SET b:page# {VALUE} EX 900", 60)
    assert 25 < len(kept(cluster, "b:page#", 60)) < 30
    assert str(cluster.call(1, f"SET b:big {VALUE * 30}; wait 9000; SET b:n v")).startswith("OOM")
    assert len(kept(cluster, "b:job#", 20)) == 20


def test_a_limit_that_would_evict_stored_keys_needs_consent():
    cluster = RedisCluster(size=3)
    write(cluster, f"SET b:# {VALUE}", 20, pause_ms=0)
    for allowed, refused in (
        ("maxmemory 1m maxmemory-policy allkeys-lru", "maxmemory 10k"),
        ("maxmemory 10k maxmemory-policy noeviction", "maxmemory-policy allkeys-lru"),
        ("maxmemory 10k maxmemory-policy volatile-lru evict-now yes", "maxmemory-policy allkeys-lru evict-now no"),
    ):
        assert cluster.call(1, f"CONFIG SET {allowed}") == b"OK"
        assert "evict-now yes" in str(cluster.call(2, f"wait 1000; CONFIG SET {refused}"))
        cluster.world.run(3_000)
        assert len(kept(cluster, "b:#", 20)) == 20
    assert cluster.call(1, "CONFIG SET maxmemory 11k") == b"OK"


def test_a_cache_in_several_regions_counts_one_copy():
    cluster = Regions(CACHE, nodes_per_region=2)
    write(cluster, f"SET b:# {VALUE}", 90, pause_ms=150)
    assert 30 <= len(kept(cluster, "b:#", 90)) <= 46


def test_a_volatile_policy_spares_a_key_whose_persist_its_replica_has_missed():
    cluster = RedisCluster("conflicts=lww", size=3, anti_entropy=False)
    cluster.call(cluster.first, f"SET b:k {VALUE} EX 900")
    write(cluster, f"SET b:# {VALUE} EX 900", 40, pause_ms=0)
    drop(
        cluster,
        lambda sender, target, message: (
            target == cluster.first and hasattr(message, "body") and not isinstance(message, PeerReply)
        ),
    )
    assert cluster.call(cluster.second, "PERSIST b:k") == 1
    cluster.call(cluster.first, "CONFIG SET maxmemory 40k maxmemory-policy volatile-lru evict-now yes; wait 5000; PING")
    assert used_memory(cluster) <= 40_000
    assert cluster.call(cluster.second, "TTL b:k") == -1


def carries_records(message):
    return hasattr(message, "body") or b"b0" in msgspec.msgpack.encode(message)


def used_memory(cluster, node=1):
    return cluster.nodes[node].quotas.database_bytes


@each_kind
@pytest.mark.parametrize("is_isolated", [False, True])
def test_a_replica_that_has_missed_deletes_neither_evicts_nor_refuses(conflicts, is_isolated):
    cluster = RedisCluster(f"conflicts={conflicts} strict=true", size=3, anti_entropy=False)
    write(cluster, f"SET b:# {VALUE}", 60, pause_ms=0)
    # Node 3 gets new rings and takes part in surveys, but gets no write.
    drop(cluster, lambda sender, target, message: target == 3 and carries_records(message))
    cluster.part(3)
    write(cluster, "DEL b:#", 45, pause_ms=0)
    cluster.heal()
    cluster.call(1, "CONFIG SET maxmemory 40k maxmemory-policy allkeys-lru; wait 1000; PING")
    if is_isolated:
        cluster.part(3)
    cluster.world.run(15_000)
    assert cluster.nodes[3].router.sizes.report()["live_bytes"] > 100_000
    assert not any(node.quotas.full or node.quotas.evictions for node in cluster.nodes.values())
    assert cluster.nodes[3].router.sizes.report()["dead_bytes"] == 0
    assert 30_000 < used_memory(cluster) < 32_000


def test_the_counters_of_full_disks_do_not_count():
    cluster = RedisCluster("conflicts=lww", size=3)
    write(cluster, f"SET b:# {VALUE}", 10, pause_ms=0)
    cluster.call(1, "CONFIG SET maxmemory 60k maxmemory-policy allkeys-lru")
    cluster.nodes[3].read_only_mode.enter(Cause.RESERVE_USED, "the disk is full")
    write(cluster, f"SET b:# {VALUE}", 60)
    assert 25 < len(kept(cluster, "b:#", 60)) < 30


@pytest.mark.parametrize("conflicts", ["lww", "none"])
@pytest.mark.parametrize(
    ("create", "use"),
    [
        ("SET b:# @", "GET b:#"),
        ("SET b:# @", "MGET b:# b:absent"),
        ("SET b:# @ EX 900", "EXPIRE b:# 900"),
        ("SET b:# @ EX 900", "PERSIST b:#"),
        ("SADD b:# @ x", "SREM b:# x"),
        ("ZADD b:# 2 @ 1 x", "ZPOPMIN b:#"),
    ],
)
@pytest.mark.sample(4)
def test_any_use_of_a_key_at_any_node_keeps_it(conflicts, create, use):
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.call(1, "CONFIG SET maxmemory 1m maxmemory-policy allkeys-lru")
    write(cluster, create.replace("@", "x" * 500), 80, pause_ms=5)
    write(cluster, use, 12, pause_ms=0)
    cluster.call(1, f"CONFIG SET maxmemory {used_memory(cluster) * 2 // 3} evict-now yes; wait 3000; PING")
    found = kept(cluster, "b:#", 80)
    assert found[:12] == list(range(12))
    assert 46 < len(found) < 55


@each_kind
def test_expired_keys_that_still_count_go_before_live_ones(conflicts):
    cluster = RedisCluster(f"conflicts={conflicts}", size=3)
    write(cluster, f"SET b:live# {VALUE}", 15, pause_ms=0)
    slot_ms = 2_048  # Keys that live for 33 to 65 s count until the next multiple of this.
    expiry_ms = (cluster.ports[1].wall_ms() // slot_ms + 18) * slot_ms + 1
    write(cluster, f"SET b:brief# {VALUE} PXAT {expiry_ms}", 60, pause_ms=0)
    cluster.world.run(expiry_ms + 300 - cluster.ports[1].wall_ms())
    cluster.call(1, "CONFIG SET maxmemory 100k maxmemory-policy allkeys-lru evict-now yes; wait 1000; PING")
    assert 80_000 < used_memory(cluster) <= 102_000
    assert len(kept(cluster, "b:live#", 15)) == 15


def test_writes_go_on_while_a_cache_shrinks_to_a_lower_limit():
    cluster = RedisCluster("conflicts=lww", size=3)
    write(cluster, f"SET b:# {VALUE}", 100, pause_ms=0)
    for node in cluster.nodes.values():
        node.quotas.on_excess.clear()  # As slow as the eviction of a huge cache.
    cluster.call(1, "CONFIG SET maxmemory 50k maxmemory-policy allkeys-lru evict-now yes")
    write(cluster, "SET b:small# v", 15, pause_ms=1_000)
    assert used_memory(cluster) > 200_000


@pytest.mark.sources
@pytest.mark.parametrize("name", ["b:#", "user#:page"])
def test_eviction_reads_dead_keys_only_once(name, monkeypatch):
    cluster = RedisCluster(size=1, partitions=4)
    write(cluster, f"SET {name}-dead v PX 100", 900, pause_ms=0)
    cluster.call(1, "CONFIG SET maxmemory 40k maxmemory-policy allkeys-lru")
    write(cluster, f"SET {name} {VALUE}", 60)
    scanned = []
    add = Chunk.add
    monkeypatch.setattr(Chunk, "add", lambda chunk, key, stored: scanned.append(key) or add(chunk, key, stored))
    write(cluster, f"SET {name}-new {VALUE}", 150)
    assert sum(key.endswith(b"-dead") for key in scanned) < 900
    assert kept(cluster, f"{name}-new", 150) == list(range(131, 150))


def evicting_nodes(cluster):
    """The first replica of each database."""
    return [
        cluster.nodes[1].view.bucket(name).placements[0].all_replicas[0] for name in (b"default", *BUCKETS.values())
    ]


def cache_and_sessions(policy):
    """Six nodes, on which each database has its own replicas. Database 0 has pages, and the next three sessions."""
    cluster = RedisCluster(size=6, as_redis=True)
    assert len(set(evicting_nodes(cluster)[:4])) > 1
    cluster.call(1, f"CONFIG SET maxmemory 200k maxmemory-policy {policy}")
    session_of(cluster, 1).pipeline(*[f"SET {name} {'s' * 300} EX 9000" for name in SESSIONS])
    return cluster


def serve_pages_and_sessions(cluster, node, rounds):
    client = session_of(cluster, node)
    for turn in rounds:
        client.pipeline(*[f"SET page{turn}.{at} {VALUE} EX 900" for at in range(8)])
        found = client.pipeline(*[f"GET {name}" for name in SESSIONS])
        assert None not in found, turn
        cluster.world.run(500)
    cluster.world.run(1_500)


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru", "volatile-ttl"])
def test_a_policy_holds_across_databases_on_different_nodes(policy):
    cluster = cache_and_sessions(policy)
    serve_pages_and_sessions(cluster, 1, range(20))
    assert 190_000 < used_memory(cluster) <= 200_000
    assert cluster.call(1, "KEYS page[0-7].*") == []


@pytest.mark.sample(2)
@pytest.mark.parametrize("fault", ["kill", "cut"])
@pytest.mark.parametrize("bucket", [b"default", b"redis-db-1", b"redis-db-2"])
def test_a_faulty_node_neither_stops_eviction_nor_turns_it_on_busy_keys(fault, bucket):
    cluster = cache_and_sessions("allkeys-lru")
    serve_pages_and_sessions(cluster, 1, range(14))
    faulty, *others = cluster.nodes[1].view.bucket(bucket).placements[0].all_replicas
    if fault == "kill":
        cluster.kill(faulty)
    else:
        for outsider in sorted(set(cluster.nodes) - {faulty, *others}):
            cluster.cut(faulty, outsider)
    cluster.call(others[0], f"wait 1000; SET large {VALUE * 5}; wait 3000; PING")
    serve_pages_and_sessions(cluster, others[0], range(14, 34))
    assert 185_000 < used_memory(cluster, others[0]) <= 200_000


def test_reads_count_while_writes_are_dated_by_a_clock_that_was_ahead():
    cluster = cache_and_sessions("allkeys-lru")
    for node in cluster.nodes.values():
        node.storage.hybrid_clock.tick(node.ports.clock.wall_ms() + 60_000)
    cluster.world.run(1_000)
    serve_pages_and_sessions(cluster, 1, range(16))
    assert used_memory(cluster) <= 200_000


def test_the_sample_of_a_flushed_database_does_not_hold_up_eviction(monkeypatch):
    monkeypatch.setattr(eviction, "_SAMPLE_VALID_MS", 60_000)  # As for a huge sample.
    cluster = cache_and_sessions("volatile-ttl")
    evictors = evicting_nodes(cluster)
    elsewhere = next(database for database, node in enumerate(evictors) if node != evictors[0])
    serve_pages_and_sessions(cluster, 1, range(14))
    cluster.call(1, "FLUSHALL")
    write(cluster, f"SET redis-db-{elsewhere}:# {VALUE} EX 9000", 102, pause_ms=0)
    assert used_memory(cluster) <= 200_000


def test_idle_keys_of_a_small_database_go_before_newer_pages():
    cluster = cache_and_sessions("allkeys-lru")
    cluster.world.run(2_000)
    write(cluster, f"SET page# {VALUE}", 100)
    assert cluster.call(1, "EXISTS " + " ".join(SESSIONS)) == 0


@pytest.mark.parametrize("busy", ["a:#", "b:a#", "b:{tag}#"])
def test_a_cache_that_is_larger_than_a_sample_spares_a_busy_majority(monkeypatch, busy):
    monkeypatch.setattr(eviction_sampler, "SAMPLE_KEYS_MIN", 40)
    monkeypatch.setattr(eviction_sampler, "_RECORDS_PER_STEP", 8)
    monkeypatch.setattr(eviction, "CANDIDATES_MAX", 32)
    cluster = RedisCluster(size=1, partitions=8)
    write(cluster, f"SET b:idle# {VALUE}", 80, pause_ms=0)
    cluster.world.run(5_000)
    write(cluster, f"SET {busy} {VALUE}", 400, pause_ms=0)
    cluster.call(1, "CONFIG SET maxmemory 900k maxmemory-policy allkeys-lru evict-now yes; wait 4000; PING")
    assert used_memory(cluster) <= 900_000
    assert len(kept(cluster, busy, 400)) == 400


def test_a_cache_shrinks_although_all_its_keys_are_in_constant_use():
    cluster = RedisCluster(size=3)
    write(cluster, f"SET b:# {VALUE}", 12, pause_ms=0)
    cluster.call(1, "CONFIG SET maxmemory 1m maxmemory-policy allkeys-lru")
    for turn in range(120):
        kept(cluster, "b:#", 12)
        cluster.call(1, "CONFIG SET maxmemory 13k evict-now yes" if turn == 5 else "wait 100; PING")
    assert 4 <= len(kept(cluster, "b:#", 12)) <= 6
