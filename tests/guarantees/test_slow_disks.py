"""No request makes the event loop wait for a slow disk, on any node."""

import re
import traceback
from itertools import pairwise
from pathlib import Path
from random import Random

import pytest

from quorate.base.failure import Failure
from quorate.base.limits import COLD_REQUESTS_MAX, COLD_WAIT_MS_MAX
from quorate.base.options import NodeOptions
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.values.requests import PutRequest
from tests.oracle.known import CONDITIONAL_LINES, REDIS_8, SUPPORTED_LINES
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import RedisCluster, send
from tests.support.clusters.table_cluster import TABLE, TableCluster, index, item, values
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.resp_session import command

READ_MS = 5
BUCKETS = ["conflicts=siblings", "conflicts=lww", "conflicts=none"]


def numbered_members(pattern, count=40):
    return " ".join(pattern.replace("#", str(number)) for number in range(count))


# For each family: the command that fills a key, and the commands to run. A, B and C stand for keys. C begins absent.
COMMANDS_BY_FAMILY = {
    "strings": (
        "SET A hello",
        "GET A, SET A x, APPEND A y, GETSET A z, SETRANGE A 1 q, MGET A B C, GETDEL A, MSET A 1 B 2",
    ),
    "counters": ("INCR A", "INCRBY A 2, GET A, INCRBYFLOAT B 0.5, DECR C, GETSET A 0"),
    "keys": ("SET A x", "EXISTS A C, EXPIRE A 900, PERSIST A, TYPE A, COPY A C, COPY A B, DEL B C"),
    "hyperloglogs": ("PFADD A " + numbered_members("m#"), "PFADD A x, PFCOUNT A B, PFMERGE C A B"),
    "hashes": (
        "HSET A " + numbered_members("f# #"),
        "HGET A f7, HSET A f1 1 f30 2, HINCRBY A f9 1, HDEL A f20, HMGET A f2 f33, HGETALL A, HLEN A, EXPIRE A 900, "
        "COPY A C, COPY A B, SET B x, DEL C",
    ),
    "sets": (
        "SADD A " + numbered_members("m#"),
        "SISMEMBER A m3, SADD A x, SREM A m9, SADD B x, SINTERSTORE C A B, SCARD C",
    ),
    "sorted sets": (
        "ZADD A " + numbered_members("# m#"),
        "ZSCORE A m3, ZADD A 35 m2, ZINCRBY A 9 m8, ZRANK A m20, ZRANGE A 5 25, ZPOPMIN A, "
        "ZREMRANGEBYSCORE A 10 15, ZUNIONSTORE C 2 A B",
    ),
    "geo": (
        "GEOADD A " + numbered_members("# # m#"),
        "GEODIST A m1 m30, GEOSEARCH A FROMMEMBER m9 BYRADIUS 400 km ASC",
    ),
    "large writes": (
        "ZADD A " + numbered_members("# m#", 300),
        f"ZADD A {numbered_members('-# m#', 300)}, ZREM B {numbered_members('m#', 280)}",
    ),
    "replaced collections": ("SADD A " + numbered_members("m#"), "KV.GET A, KV.PUT A y, KV.DEL B"),
    "native": ("SET A x", "KV.DEL C, KV.PUT A y, KV.GET A, KV.DEL B"),
}
WITH_CONSENSUS = {
    "bitmaps": ("SETBIT A 9 1", "SETBIT A 3 1, BITCOUNT A, BITOP OR C A B"),
    "lists": (
        "RPUSH A " + numbered_members("#"),
        "LPUSH A 7, RPOP A, BLPOP A 1, LINDEX A 20, LSET A 11 3, LREM A 1 25, LMOVE A B LEFT RIGHT, LTRIM A 5 30, "
        "LRANGE A 0 -1, SORT B",
    ),
    "moves": ("SADD A " + numbered_members("m#"), "SMOVE A B m3, RENAME A C, RENAMENX C A"),
    "conditions": ("SET A x", "SETNX A y, SET C y NX, SET B z XX GET, MSETNX A 1 B 2"),
    "streams": (
        "; ".join(f"XADD A {number}-1 f v" for number in range(1, 30)),
        "XADD A 50-1 f v, XRANGE A 9 20, XGROUP CREATE A g 0, XREADGROUP GROUP g c COUNT 3 STREAMS A >, XACK A g 2-1, "
        "XTRIM A MAXLEN 9",
    ),
    "transactions": (
        "HSET A " + numbered_members("f# #"),
        "MULTI; HINCRBY A f3 1; HGET B f30; INCR C; EXEC, WATCH A B; MULTI; HDEL A f9; HSET B f8 x; EXEC, "
        "EVAL return(redis.call('HSET',KEYS[2],'f1',redis.call('HGET',KEYS[1],'f22'))) 2 A B, HGETALL B",
    ),
}
CASES = [(family, bucket) for family in COMMANDS_BY_FAMILY for bucket in BUCKETS] + [
    (one, BUCKETS[2]) for one in WITH_CONSENSUS
]


def paged_cluster(bucket):
    """Four nodes, on which a collection of 40 members has several levels of pages."""
    cluster = RedisCluster(anti_entropy=False, options=NodeOptions(page_fanout=4))
    assert not isinstance(cluster.call(1, f"KV.BUCKET b {bucket}"), Exception)
    cluster.world.run(1_000)
    return cluster


def empty_caches(cluster, blocked, read_ms=READ_MS):
    """Evict every row from the caches. Each later read that blocks the event loop adds its call stack to `blocked`."""

    def note(row):
        frames = [one for one in traceback.extract_stack() if "quorate" in Path(one.filename).parts[-6:]]
        blocked.add(" ".join(f"{Path(one.filename).stem}.{one.name}" for one in frames))

    def is_busy(storage):
        """True if the store is still using cached rows, for example for a transaction's clean-up, so its caches must
        stay."""
        return storage.cold_reads.requests or any(tail.recent for tail in storage.tails.busy)

    cluster.world.run(50)
    cluster.run_until(lambda: not any(is_busy(node.storage) for node in cluster.nodes.values()))
    for number, node in cluster.nodes.items():
        node.storage.cache.clear()
        for page in list(node.storage.pages.cache._cache):
            node.storage.pages.cache.forget(page)
        cluster.engines[number].reads.set_latency(read_ms)
        cluster.engines[number].reads.on_blocked = note


def count_cold_reads(cluster):
    return sum(node.ports.counters.get("cold_reads", 0) for node in cluster.nodes.values())


def run_family(cluster, family, read_ms, blocked, nodes=(1, 2, 3, 4)):
    """Run each command through each node. Odd-numbered nodes use keys with a common hash tag, so those keys have the
    same replicas."""
    fill, commands = (COMMANDS_BY_FAMILY | WITH_CONSENSUS)[family]
    replies = []
    for node in nodes:
        prefix = f"b:{{{node}}}" if node % 2 else f"b:{node}"
        for line in [fill, fill.replace(" A ", " B "), *commands.split(", ")]:
            empty_caches(cluster, blocked, read_ms)
            reply = cluster.call(node, re.sub(r"\b(?=[ABC]\b)", prefix, line))
            assert not isinstance(reply, Exception), line
            replies.append((line, None if line.startswith("KV.") else reply))  # A context contains the time.
    return replies


@pytest.mark.extended
@pytest.mark.sample(8)
@pytest.mark.parametrize(("family", "bucket"), CASES)
def test_commands_on_uncached_keys_block_no_node_and_reply_as_usual(family, bucket):
    cluster, blocked = paged_cluster(bucket), set()
    assert run_family(cluster, family, READ_MS, blocked) == run_family(paged_cluster(bucket), family, 0, set())
    assert not blocked, "\n".join(blocked)
    assert count_cold_reads(cluster)


@pytest.mark.extended
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize(
    "setup", ["KV.INDEX CREATE b by_f5 f5", "KV.FEED ON b", "CONFIG SET notify-keyspace-events KEA"]
)
def test_index_rows_are_updated_without_blocking_on_the_disk(setup, bucket):
    cluster, blocked = paged_cluster(bucket), set()
    assert not isinstance(reply := cluster.call(1, setup), Exception), reply
    send(cluster, 1, "PSUBSCRIBE *")
    cluster.world.run(2_000)
    run_family(cluster, "hashes", READ_MS, blocked, nodes=(2,))
    assert not blocked, "\n".join(blocked)


@pytest.mark.extended
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("family", ["strings", "counters", "sets"])
def test_requests_do_not_block_on_the_disk_while_a_replica_is_away(family, bucket):
    cluster, blocked = paged_cluster(bucket), set()
    cluster.part(4)
    cluster.world.run(3_000)
    run_family(cluster, family, READ_MS, blocked, nodes=(1, 2, 3))
    empty_caches(cluster, blocked)
    cluster.heal()
    cluster.run_until(lambda: not any(node.storage.hints.backlog_by_replica for node in cluster.nodes.values()))
    assert not blocked, "\n".join(blocked)


@pytest.mark.extended
@pytest.mark.parametrize("bucket", BUCKETS)
def test_no_command_of_the_redis_comparison_suite_makes_the_event_loop_wait_for_the_disk(bucket):
    cluster, blocked, random = paged_cluster(bucket), set(), Random(1)
    assert not isinstance(cluster.call(1, f"KV.BUCKET default {bucket}"), Exception)
    lines = [one for one in (*SUPPORTED_LINES, *CONDITIONAL_LINES, *REDIS_8) if " key" in one.text]
    for line in {one.text.split()[0]: one for one in reversed(lines)}.values():
        empty_caches(cluster, blocked)
        session_of(cluster, random.randint(1, 4)).connection.data_received(command(*line.draw(random)))
        cluster.world.run(100)
    assert not blocked, "\n".join(blocked)


@pytest.mark.extended
@pytest.mark.parametrize("bucket", BUCKETS[:2])
@pytest.mark.parametrize("write", ["KV.PUT b:k @ OP @", "SADD b:k " + numbered_members("#-@")], ids=["value", "set"])
def test_concurrent_versions_merge_without_blocking_on_the_disk(write, bucket):
    cluster, blocked = paged_cluster(bucket), set()
    (first, second, _), (fallback,) = cluster.preference_list(b"k")
    cluster.part(first, fallback)
    for node in first, second:
        assert not isinstance(reply := cluster.call(node, write.replace("@", str(node))), Exception), reply
    empty_caches(cluster, blocked)
    cluster.heal()
    for node in cluster.nodes:
        assert cluster.call(node, "EXISTS b:k; wait 1000; EXISTS b:k") == 1
        empty_caches(cluster, blocked)
    assert not blocked, "\n".join(blocked)


@pytest.mark.extended
def test_requests_for_uncached_table_items_block_no_event_loop():
    cluster, blocked = TableCluster(4), set()
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
    cluster.create({"pk": "S", "g": "S"}, GlobalSecondaryIndexes=[index("by_g", "g")], StreamSpecification=stream)
    cluster.world.run(2_000)
    keys = [{"TableName": TABLE, "Key": item(pk=name)} for name in "abc"]
    add = {"UpdateExpression": "ADD n :n", **values(n=1)}
    requests = [
        *[("PutItem", {"Item": item(pk=name, g="x")}) for name in "abc"],
        ("GetItem", keys[0]),
        ("UpdateItem", keys[0] | add),
        ("BatchGetItem", {"RequestItems": {TABLE: {"Keys": [one["Key"] for one in keys]}}}),
        ("TransactWriteItems", {"TransactItems": [{"Update": one | add} for one in keys]}),
        ("TransactGetItems", {"TransactItems": [{"Get": one} for one in keys]}),
        ("Query", {"IndexName": "by_g", "KeyConditionExpression": "g = :g", **values(g="x")}),
        ("Scan", {}),
        ("DeleteItem", keys[1]),
    ]
    for node in cluster.nodes:
        for operation, request in requests:
            empty_caches(cluster, blocked)
            assert cluster.ask(operation, node, **request).get("Count", 3) == 3
    assert not blocked, "\n".join(blocked)


@pytest.mark.extended
@pytest.mark.parametrize("named", [{}, {"IndexName": "by_g"}], ids=["table", "index"])
def test_a_long_table_scan_blocks_the_event_loop_for_only_a_few_disk_reads_at_a_time(named):
    cluster = TableCluster()
    cluster.create({"pk": "S", "sk": "N", "g": "S"}, GlobalSecondaryIndexes=[index("by_g", "g")])
    for number in range(100):
        cluster.ask("PutItem", Item=item(pk="a", sk=number, g="x"))
    empty_caches(cluster, set())
    replies, waited_ms = cluster.send("Scan", {"TableName": TABLE, **named}), [0]
    cluster.until(lambda: waited_ms.append(cluster.engines[1].reads.waited_ms) or replies)
    assert replies[0].document["Count"] == 100
    assert 0 < max(after - before for before, after in pairwise(waited_ms)) <= 3 * READ_MS


@pytest.mark.extended
@pytest.mark.parametrize("query", ["KV.RANGE b:{#}", "KV.QUERY b by_f EQ #"], ids=["ranges", "index"])
def test_scans_that_arrive_together_wait_for_the_disk_in_turn(query):
    cluster = paged_cluster(BUCKETS[0])
    cluster.call(1, "KV.INDEX CREATE b by_f f; wait 2000; " + "; ".join(f"HSET b:{{{n}}}k f {n}" for n in range(30)))
    empty_caches(cluster, set())
    clients, waited_ms = [send(cluster, 1, query.replace("#", str(number))) for number in range(30)], [0]
    for _ in range(400):
        waited_ms.append(cluster.engines[1].reads.waited_ms)
        cluster.world.run(0.5)
    found = [name.removeprefix(b"b:") for one in clients for name in one.replies()[0][1]]
    assert found == [b"{%d}k" % number for number in range(30)]
    assert waited_ms[-1] > 10 * READ_MS
    assert max(after - before for before, after in pairwise(waited_ms)) <= 2 * READ_MS


@pytest.mark.extended
def test_page_garbage_collection_takes_a_small_share_of_a_slow_disk():
    cluster, read_ms = paged_cluster(BUCKETS[0]), 20
    cluster.call(
        1,
        "; ".join(f"SADD b:{number} {numbered_members('m#', 10)}" for number in range(60)) + "; wait 30000; SET b:k 1",
    )
    empty_caches(cluster, set(), read_ms)
    waited_ms = []
    for _ in range(20):
        waited_ms.append(cluster.engines[1].reads.waited_ms)
        cluster.world.run(1_000)
    assert 0 < max(after - before for before, after in pairwise(waited_ms)) <= 100


@pytest.mark.parametrize("bucket", BUCKETS)
def test_a_cached_read_overtakes_writes_that_wait_for_the_disk(bucket):
    cluster = paged_cluster(bucket)
    empty_caches(cluster, set(), read_ms=100)
    cluster.call(1, "SET b:{k}hot 1; wait 500; PING")
    cold = session_of(cluster, 1)
    cold.connection.data_received(b"".join(command("APPEND", "b:{k}cold", number) for number in range(20)))
    hot = send(cluster, 1, "GET b:{k}hot")
    cluster.world.run(10)
    assert (hot.replies(), cold.replies()) == ([b"1"], [])
    assert cluster.call(1, "wait 1000; GET b:{k}cold") == b"".join(b"%d" % number for number in range(20))


BATCHED_KEYS = [b"%d" % number for number in range(20)]


def send_together(cluster, keys, writes):
    """Send a request for each key to node 1 in one iteration of its loop. Return the list that receives the replies."""
    replies = []
    for key in keys:
        if writes:
            cluster.nodes[1].put(PutRequest(b"b", key, b"v"), replies.append)
        else:
            cluster.nodes[1].get(GetRequest(b"b", key), replies.append)
    return replies


def cluster_with_cold_replicas(blocked, read_ms):
    """Three nodes that store `BATCHED_KEYS`. Only node 1 has a fast disk."""
    cluster = MembershipCluster(3, options=NodeOptions(batch_requests_min=1))
    send_together(cluster, BATCHED_KEYS, writes=True)
    empty_caches(cluster, blocked, read_ms)
    cluster.engines[1].reads.set_latency(0)
    return cluster


@pytest.mark.parametrize("writes", [False, True])
def test_a_peer_batch_stays_together_while_its_rows_are_read(writes):
    blocked = set()
    cluster = cluster_with_cold_replicas(blocked, read_ms=1)
    counters = cluster.nodes[1].ports.counters
    before = dict(counters)
    replies = send_together(cluster, BATCHED_KEYS, writes)
    cluster.world.run(100)
    assert [type(one) for one in replies] == [PutResult if writes else GetResult] * len(BATCHED_KEYS)
    assert counters["requests_batched"] - before["requests_batched"] == len(BATCHED_KEYS) <= count_cold_reads(cluster)
    assert counters.get("requests_separated") == before.get("requests_separated")
    assert not blocked


@pytest.mark.parametrize("writes", [False, True])
@pytest.mark.parametrize("cached", [1, 19])
def test_cached_keys_do_not_wait_for_the_cold_keys_of_their_peer_batch(cached, writes):
    cluster = cluster_with_cold_replicas(set(), read_ms=100)
    send_together(cluster, BATCHED_KEYS[:cached], writes=True)
    cluster.world.run(500)
    replies = send_together(cluster, BATCHED_KEYS, writes)
    cluster.world.run(10)
    assert len(replies) == cached
    cluster.world.run(500)
    assert [type(one) for one in replies] == [PutResult if writes else GetResult] * len(BATCHED_KEYS)


@pytest.mark.parametrize("writes", [False, True])
def test_a_peer_batch_is_not_confirmed_if_the_disks_of_its_replicas_hang(writes):
    cluster = cluster_with_cold_replicas(set(), read_ms=100 * COLD_WAIT_MS_MAX)
    replies = send_together(cluster, BATCHED_KEYS, writes)
    cluster.world.run(15 * COLD_WAIT_MS_MAX)
    assert [type(one) for one in replies] == [Failure] * len(BATCHED_KEYS)
    assert not any(node.storage.cold_reads.requests for node in cluster.nodes.values())


def test_requests_are_refused_as_overloaded_if_too_many_wait_for_the_disk_or_the_disk_hangs():
    cluster, replies = MembershipCluster(1), []
    empty_caches(cluster, set(), read_ms=100 * COLD_WAIT_MS_MAX)
    for number in range(COLD_REQUESTS_MAX + 3):
        cluster.nodes[1].get(GetRequest(b"b", b"%d" % number), replies.append)
    assert [one.kind for one in replies] == ["overloaded"] * 3
    cluster.world.run(2 * COLD_WAIT_MS_MAX)
    assert [one.kind for one in replies] == ["overloaded"] * (COLD_REQUESTS_MAX + 3)


@pytest.mark.parametrize("write", ["MSET {keys}", "EVAL return(redis.call('MSET',unpack(ARGV))) 1 b:k0 {keys}"])
@pytest.mark.every_case
def test_a_transaction_commits_promptly_although_its_keys_evict_each_other_from_the_cache(write):
    cluster = RedisCluster(anti_entropy=False)
    assert not isinstance(cluster.call(1, "KV.BUCKET b conflicts=none placement=together"), Exception)
    cluster.world.run(1_000)
    for number in cluster.nodes:
        reads = cluster.engines[number].reads
        reads._rows_max = 2
        reads.set_latency(READ_MS)
    assert cluster.call(1, write.format(keys=numbered_members("b:k# #", 8))) == b"OK"
    assert sum(engine.reads.waited_ms for engine in cluster.engines.values()) > 0, "the keys were evicted"
    assert count_cold_reads(cluster) < 200
