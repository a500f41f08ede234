"""Large collections in a cluster: commands, cost, repair, membership changes, conversion and the removal of pages."""

import random
from typing import Any

import hiredis
import msgspec
import pytest

from quorate.base.limits import PAGE_CACHE_BYTES, PAGES_KEPT_MS, PAGES_STAGED_MS
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.ring.buckets import Conflicts
from quorate.dynamo.versions.record import decode_record
from quorate.interface.membership import Leave
from quorate.replica.pages.messages import PagesAsk
from quorate.values.pages.layout import is_paged
from quorate.values.pages.page_set import ID_BYTES, LEAF, PAGE_KEY_PREFIX
from tests.support.clusters.paged_cluster import (
    both_bucket_kinds,
    client,
    cluster_of,
    count_local_fields,
    field_arguments,
    page_keys_at,
)


def random_commands(rng: random.Random, with_lists: bool) -> list[list[Any]]:
    member, other, low, high = f"m{rng.randrange(40)}", f"m{rng.randrange(40)}", rng.randint(-9, 9), rng.randint(-9, 20)
    several = [f"m{rng.randrange(40)}" for _ in range(6)]
    shared = [
        ["HSET", "b:h", *several],
        ["HINCRBY", "b:h", member, low],
        ["HDEL", "b:h", member, other],
        ["HMGET", "b:h", *several],
        ["HSCAN", "b:h", 0],
        ["SADD", "b:s", *several],
        ["SREM", "b:s", member],
        ["SUNION", "b:s", "b:t"],
        ["SCARD", "b:s"],
        ["COPY", "b:s", "b:t", "REPLACE"],
        ["ZADD", "b:z", *[word for one in several for word in (rng.randint(-9, 9), one)]],
        ["ZINCRBY", "b:z", low, member],
        ["ZREVRANK", "b:z", member],
        ["ZRANGE", "b:z", low, high, "REV", "WITHSCORES"],
        ["ZRANGE", "b:z", high, f"({low}", "BYSCORE", "REV", "LIMIT", 1, 3],
        ["ZLEXCOUNT", "b:z", f"({member}", "+"],
        ["ZPOPMAX", "b:z", 2],
        ["ZREMRANGEBYSCORE", "b:z", low, low],
        ["EXPIRE", "b:z", 1_000],
        ["TYPE", "b:z"],
    ]
    script = "redis.call('lpush', KEYS[1], ARGV[1]) redis.call('zadd', KEYS[2], 1, redis.call('rpop', KEYS[1])) "
    ordered = [
        ["RPUSH", "b:l", *several],
        ["LPUSH", "b:l", *several],
        ["LPOP", "b:l", 3],
        ["LMOVE", "b:l", "b:m", "RIGHT", "LEFT"],
        ["SMOVE", "b:s", "b:t", member],
        ["LINSERT", "b:l", "AFTER", member, other],
        ["LREM", "b:l", -1, member],
        ["LPOS", "b:l", member, "RANK", -1],
        ["LSET", "b:l", low, member],
        ["LTRIM", "b:l", 1, -2],
        ["LRANGE", "b:l", 0, -1],
        ["EVAL", script + "return redis.call('zrange', KEYS[2], 0, 3)", 2, "b:l", "b:z", member],
    ]
    return shared + ordered if with_lists else shared


@pytest.mark.slow
@both_bucket_kinds
def test_paged_collections_give_the_same_replies_as_unpaged_ones_through_every_node(conflicts: Conflicts):
    """Each key has two nodes that are not its replicas, and must fetch the pages that they read."""
    clusters, rng = [cluster_of(conflicts, 5, fanout) for fanout in (2, 0)], random.Random(1)
    clients = [[client(cluster, node) for node in cluster.nodes] for cluster in clusters]
    for _ in range(300):
        words, node = rng.choice(random_commands(rng, conflicts == "none")), rng.randrange(5)
        paged, plain = [repr(of_cluster[node].call(*words)) for of_cluster in clients]
        assert paged == plain, words
    assert all(page_keys_at(clusters[0], node) and not page_keys_at(clusters[1], node) for node in range(1, 6))


@pytest.mark.extended
@both_bucket_kinds
def test_a_change_of_a_large_collection_sends_and_stores_only_a_few_pages(conflicts: Conflicts):
    cluster = cluster_of(conflicts, fanout=32)
    redis = client(cluster, 1)
    assert redis.call("HSET", "b:k", *field_arguments(range(10_000))) == 10_000
    cluster.world.run(50)
    cluster.sent.clear()
    before = len(page_keys_at(cluster, 2))
    assert redis.call("HSET", "b:k", "f05000", "new") == 0
    assert redis.call("HGET", "b:k", "f05000") == b"new"
    assert sum(len(msgspec.msgpack.encode(message)) for _, _, message in cluster.sent) < 40_000
    assert not any(isinstance(message, PagesAsk) for _, _, message in cluster.sent)
    assert 0 < len(page_keys_at(cluster, 2)) - before < 8


@pytest.mark.extended
@both_bucket_kinds
def test_changing_one_member_reads_no_page_from_disk_and_evicts_no_other_page(conflicts: Conflicts):
    cluster, read = cluster_of(conflicts, fanout=32), list[bytes]()
    redis = client(cluster, cluster.preference_list(b"k")[0][0])
    redis.call("HSET", "b:k", *field_arguments(range(1_000)))
    redis.call("HSET", "b:k", "f00500", "v" * 200_000)

    for engine in cluster.engines.values():
        engine.get = lambda space, key, get=engine.get: read.append(key) or get(space, key)
    for number in range(PAGE_CACHE_BYTES // 200_000 + 5):
        assert redis.call("HSET", "b:k", "f00500", f"{number:0200000}") == 0
    assert redis.call("HSET", "b:k", "f00001", "new") == 0
    assert not [key for key in read if key.startswith(PAGE_KEY_PREFIX)]


def test_a_record_is_refused_when_its_root_page_has_been_removed():
    cluster = cluster_of("siblings")
    client(cluster, 1).call("HSET", "b:k", *field_arguments(range(50)))
    cluster.world.run(50)
    body = cluster.bodies(b"k")[0]
    for node in cluster.nodes.values():
        store, key = node.storage.pages, node.pages(b"b", b"k").key
        assert node.storage.page_merges.missing_pages_error(key, body) is None
        store.remove(key, decode_record(body).elements[-1].value.root)
        assert node.storage.page_merges.missing_pages_error(key, body) is not None


def test_random_members_can_be_read_through_a_node_that_lacks_the_pages():
    cluster = cluster_of("none", 5)
    outsider = cluster.preference_list(b"k")[1][0]
    client(cluster, 1).call("SADD", "b:k", *range(200))
    redis = client(cluster, outsider)
    popped = redis.call("EVAL", "return redis.call('spop', KEYS[1], 20)", 1, "b:k")
    assert len(set(popped)) == 20 and redis.call("SCARD", "b:k") == 180
    assert set(redis.call("SRANDMEMBER", "b:k", 50)).isdisjoint(popped)


def test_the_next_write_splits_a_large_unpaged_record_into_pages():
    cluster = cluster_of("none", fanout=0)
    redis = client(cluster, 1)
    redis.call("RPUSH", "b:k", *range(100))
    assert not any(page_keys_at(cluster, node) for node in cluster.nodes)
    for node in cluster.nodes.values():
        node.ports.options = NodeOptions(page_fanout=2)
    cluster.world.run(100)
    assert redis.call("LPOP", "b:k") == b"0"
    assert redis.call("LRANGE", "b:k", 0, -1) == [b"%d" % number for number in range(1, 100)]
    assert all(is_paged(decode_record(body)) for body in cluster.bodies(b"k"))


@pytest.mark.sample(2)
@both_bucket_kinds
@pytest.mark.parametrize("loses_disk", [False, True])
def test_a_returning_replica_fetches_the_pages_that_it_lacks(conflicts: Conflicts, loses_disk: bool):
    cluster = cluster_of(conflicts, anti_entropy=True)
    redis = client(cluster, 1)
    redis.call("HSET", "b:k", *field_arguments(range(300)))
    (cluster.wipe if loses_disk else cluster.kill)(3)
    assert redis.call("HSET", "b:k", *field_arguments(range(290, 310), "w")) == 10
    cluster.come_back(3)
    cluster.run_until(lambda: len(set(cluster.bodies(b"k"))) == 1, "the replicas agree")
    assert count_local_fields(cluster, 3) == 310


@both_bucket_kinds
@pytest.mark.slow
def test_a_page_transfer_finishes_although_it_is_slow_and_the_collection_keeps_changing(conflicts: Conflicts):
    cluster, rng = cluster_of(conflicts, anti_entropy=True), random.Random(1)
    first, _, slow = cluster.preference_list(b"k")[0]
    redis = client(cluster, first)
    cluster.kill(slow)
    redis.call("HSET", "b:k", *field_arguments(range(1_500)))
    cluster.come_back(slow)
    cluster.delay_ms[slow] = 300
    began_ms = cluster.world.now_ms
    while cluster.bodies(b"k")[slow - 1] is None:
        assert cluster.world.now_ms - began_ms < PAGES_STAGED_MS
        at = rng.randrange(1_400)
        assert redis.call("HSET", "b:k", *field_arguments(range(at, at + 100), f"{at}")) == 0
        cluster.world.run(1_000)
    assert cluster.world.now_ms - began_ms > 2 * PAGES_KEPT_MS and count_local_fields(cluster, slow) == 1_500


def test_changes_to_a_paged_hash_on_both_sides_of_a_partition_all_survive():
    cluster = cluster_of("siblings", 5)
    client(cluster, 1).call("HSET", "b:k", *field_arguments(range(50)))
    (first, second, third), (fallback, other_fallback) = cluster.preference_list(b"k")
    cluster.world.run(50)
    for one in (first, fallback):
        for other in (second, third, other_fallback):
            cluster.cut(one, other)
    assert client(cluster, first).call("HSET", "b:k", *field_arguments(range(50, 60))) == 10
    assert client(cluster, second).call("HDEL", "b:k", "f00000", "f00001") == 2
    cluster.heal()
    cluster.run_until(
        lambda: not any(cluster.hints().values()) and len({*cluster.bodies(b"k")} - {None}) == 1, "the replicas agree"
    )
    assert [count_local_fields(cluster, node) for node in (first, second, third)] == [58] * 3


@pytest.mark.extended
def test_a_very_large_collection_is_copied_to_a_fallback_only_if_the_write_quorum_needs_it():
    cluster = cluster_of("siblings", 5, fanout=32)
    (first, second, third), fallbacks = cluster.preference_list(b"k")
    redis = client(cluster, first)
    for begin in (0, 45):
        assert redis.call("HSET", "b:k", *field_arguments(range(begin, begin + 45), "v" * 100_000)) == 45
    cluster.world.run(50)
    cluster.kill(third)
    assert redis.call("HSET", "b:k", "one is down", 1) == 1
    cluster.world.run(500)
    assert not any(page_keys_at(cluster, node) for node in fallbacks)
    cluster.kill(second)
    assert redis.call("HSET", "b:k", "two are down", 1) == 1
    cluster.come_back(second, third)
    cluster.run_until(lambda: not any(cluster.hints().values()), "the hints are delivered")
    assert [count_local_fields(cluster, node) for node in (second, third)] == [92, 92]


@pytest.mark.slow
@both_bucket_kinds
def test_pages_are_transferred_and_removed_together_with_their_record(conflicts: Conflicts):
    cluster = cluster_of(conflicts, 4)
    client(cluster, 1).call("HSET", "b:k", *field_arguments(range(100)))
    (leaver, *stayers), (heir,) = cluster.preference_list(b"k")
    cluster.begin(heir, Leave(f"n{leaver}"))
    cluster.until_steady()
    assert count_local_fields(cluster, heir) == 100
    assert client(cluster, heir).call("DEL", "b:k") == 1
    cluster.run_until(
        lambda: not any(page_keys_at(cluster, node) for node in (heir, *stayers)),
        "no page is left",
        2 * PAGES_STAGED_MS,
        1_000,
    )


@pytest.mark.extended
@pytest.mark.sources
@both_bucket_kinds
def test_the_replaced_pages_of_a_collection_are_removed(conflicts: Conflicts, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("quorate.replica.pages.page_logs._BUSY_WRITES", 1_000)  # This turns page logs off.
    cluster = cluster_of(conflicts)
    redis = client(cluster, 1)
    redis.call("HSET", "b:k", *field_arguments(range(30), "v" * 200))
    needed = len(page_keys_at(cluster, 1))
    for number in range(60):
        redis.call("HSET", "b:k", "f00007", f"{number:200}")
    assert len(page_keys_at(cluster, 1)) > 3 * needed
    cluster.world.run(3 * PAGES_KEPT_MS)
    assert [(len(page_keys_at(cluster, node)), count_local_fields(cluster, node)) for node in cluster.nodes] == [
        (needed, 30)
    ] * 3


@pytest.mark.sample(2)
@both_bucket_kinds
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_damaged_page_comes_back_from_another_replica(conflicts: Conflicts, is_lost: bool):
    cluster = cluster_of(conflicts)
    client(cluster, 1).call("HSET", "b:k", *field_arguments(range(30)))
    victim = cluster.preference_list(b"k")[0][0]
    cluster.world.run(50)
    cluster.apply_tails()
    cluster.kill(victim)
    disk, leaf = cluster.engines[victim].data, page_keys_at(cluster, victim)[-1]
    intact = disk.pop((Space.DATA, leaf))
    assert leaf[-ID_BYTES] == LEAF
    if is_lost:  # Only a salvaged or exchanged disk lacks single rows. A power failure loses whole batches.
        cluster.engines[victim].data = dict(disk)
        disk = cluster.engines[victim].data
    else:
        disk[Space.DATA, leaf] = intact[:-1] + b"?"
    cluster.come_back(victim)
    cluster.world.run(500)
    assert len(client(cluster, victim).call("HGETALL", "b:k")) == 60
    cluster.run_until(lambda: disk.get((Space.DATA, leaf)) == intact, "the page is back")


@pytest.mark.extended
@pytest.mark.parametrize("is_one_down", [False, True])
def test_a_version_whose_page_no_replica_has_counts_as_damaged_only_if_all_were_asked(is_one_down: bool):
    cluster = cluster_of("siblings")
    client(cluster, 1).call("HSET", "b:k", *field_arguments(range(30)))
    cluster.world.run(50)
    leaf = page_keys_at(cluster, 1)[-1]
    for node, engine in cluster.engines.items():
        cluster.kill(node)
        engine.data = {row: value for row, value in engine.data.items() if row[1] != leaf}
    for node in (1, 2) if is_one_down else (1, 2, 3):
        cluster.come_back(node)
    cluster.run_until(lambda: cluster.counter("records_not_repaired"), "the loss is noticed", 120_000, 100)
    cluster.world.run(1_000)
    assert bool(cluster.counter("records_damaged")) != is_one_down
    assert isinstance(client(cluster, 1).call("HGETALL", "b:k"), Exception), "no read returns a part"


def test_a_paged_collection_survives_conversion_in_both_directions():
    cluster = cluster_of("siblings")
    redis = client(cluster, 1)
    redis.call("HSET", "b:k", *field_arguments(range(30)))
    for conflicts in ("none", "siblings"):
        cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": conflicts}, lambda result: None)
        cluster.run_until(lambda: cluster.nodes[1].view.bucket(b"b").properties.conflicts == conflicts, conflicts)  # noqa: B023
        cluster.until_steady()
        assert redis.call("HINCRBY", "b:k", conflicts, 1) == 1
    assert redis.call("HLEN", "b:k") == 32


@both_bucket_kinds
def test_another_region_receives_the_pages_of_a_collection(conflicts: Conflicts):
    cluster = cluster_of(conflicts, 6, regions=("eu", "us"))
    near, far = client(cluster, 1), client(cluster, 2)
    near.call("HSET", "b:k", *field_arguments(range(30)))
    cluster.world.run(1_000)
    assert far.call("HSET", "b:k", *field_arguments(range(25, 40))) == 10
    cluster.world.run(1_000)
    assert near.call("HLEN", "b:k") == far.call("HLEN", "b:k") == 40


def test_a_put_with_an_old_context_keeps_the_members_that_it_has_not_seen():
    cluster = cluster_of("siblings")
    redis = client(cluster, 1)
    redis.call("HSET", "b:k", *field_arguments(range(10)))
    context, _ = redis.call("KV.GET", "b:k")
    redis.call("HSET", "b:k", *field_arguments(range(10, 16)))
    assert not isinstance(redis.call("KV.DEL", "b:k", "CTX", context.decode()), hiredis.ReplyError)
    assert redis.call("HKEYS", "b:k") == [b"f%05d" % number for number in range(10, 16)]


@both_bucket_kinds
@pytest.mark.sources
def test_a_collection_at_its_size_limit_refuses_only_writes_that_grow_it(
    conflicts: Conflicts, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("quorate.values.crdt.writes.MEMBERS_PAGED_MAX", 50)
    monkeypatch.setattr("quorate.values.collections.edited_pages.MEMBERS_PAGED_MAX", 50)
    redis = client(cluster_of(conflicts), 1)
    assert [redis.call("SADD", "b:k", *members) for members in (range(49), ["last"])] == [49, 1]
    assert isinstance(redis.call("SADD", "b:k", "one more"), hiredis.ReplyError)
    assert (
        redis.call("EXPIRE", "b:k", 100) == redis.call("SREM", "b:k", 0) == redis.call("SADD", "b:k", "one more") == 1
    )


def _has_pages_after(conflicts: Conflicts, commands: list[tuple[Any, ...]]) -> bool:
    cluster = cluster_of(conflicts, fanout=NodeOptions().page_fanout)
    redis = client(cluster, 1)
    for name, *arguments in commands:
        assert not isinstance(redis.call(name, "b:k", *arguments), Exception)
    cluster.world.run(200)
    return bool(page_keys_at(cluster, 1))


@both_bucket_kinds
@pytest.mark.parametrize(
    ("fields", "value_bytes", "changes", "is_expected"),
    [(100, 200, 0, False), (100, 200, 1, True), (10, 200, 20, False), (2, 9_000, 10, False), (2, 9_000, 20, True)],
)
def test_small_changes_move_a_medium_hash_into_pages(conflicts, fields, value_bytes, changes, is_expected):
    commands = [("HSET", *field_arguments(range(fields), "v" * value_bytes))]
    commands += [("HSET", "seen", number) for number in range(changes)]
    assert _has_pages_after(conflicts, commands) == is_expected


def test_a_short_queue_of_large_jobs_stays_in_its_record():
    push = ("LPUSH", "j" * 1_000)
    assert not _has_pages_after("none", [push] * 10 + [push, ("RPOP",)] * 6)


LARGE_MEMBERS = [f"{number:01000}" for number in range(25)]


@pytest.mark.parametrize(
    ("fill", "change"),
    [
        (("RPUSH", *LARGE_MEMBERS), ("LPUSH", "a")),
        (("RPUSH", "".join(LARGE_MEMBERS)), ("LPUSH", "a")),
        (("SADD", *LARGE_MEMBERS), ("SADD", "a")),
        (("ZADD", *[part for member in LARGE_MEMBERS for part in (1, member)]), ("ZADD", 1, "a")),
        (("HSET", *field_arguments(range(25), "v" * 1_000)), ("HSET", "a", 1)),
    ],
    ids=["list", "list of one", "set", "sorted set", "hash"],
)
def test_few_large_members_move_into_pages_at_the_first_small_change(fill, change):
    assert _has_pages_after("none", [fill, change])
