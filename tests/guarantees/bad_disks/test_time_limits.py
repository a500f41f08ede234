"""A request without a time limit of its own succeeds while its quorum is slow, or its reply is large."""

from functools import partial
from random import Random

import pytest

from quorate.base.admission.limit import PEER, Limit
from quorate.base.failure import Failure
from quorate.base.limits import COMMAND_WAIT_MS_MAX, KIB, MIB, REQUEST_TIMEOUT_DEFAULT_MS
from quorate.dynamo.quorum.messages import WriteReply
from quorate.dynamo.requests import GetRequest, PutResult
from quorate.node.queries.indexes.messages import IndexReply
from quorate.node.queries.listing.messages import ScanReply
from quorate.values.plain.operations import running_ms, with_forwarded_age
from quorate.values.requests import PutRequest
from tests.support.clusters.narrow_cluster import NarrowCluster
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.slow_syncs import slow_down_disks
from tests.support.clusters.table_cluster import TABLE, TableCluster, item, values
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.indexed_bucket import until_ready

WRITES = [
    "SET b:#k v",
    "KV.PUT b:#p v OP #",
    "KV.DEL b:#d OP #",
    "INCR b:#n",
    "HSET b:#h f v",
    "EXPIRE b:old# 999",
    "MSET b:#x 1 b:#y 2",
    "MULTI; INCR b:#m; GET b:#m; EXEC",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 b:#s",
]
CONSENSUS_WRITES = ["LPUSH b:#l a", "MULTI; INCR b:#t; INCR b:#u; INCR b:#v; EXEC"]


def cluster_of(conflicts, size=3):
    cluster = RedisCluster(f"conflicts={conflicts} durability=fsync", size=size, anti_entropy=False)
    cluster.reply_limit_ms = 2 * COMMAND_WAIT_MS_MAX
    return cluster


def errors_of(cluster, lines, nodes):
    """Send each line through each node, all at the same time. Returns the errors."""
    sent = [(node, line.replace("#", str(node))) for node in nodes for line in lines]
    clients = [session_of(cluster, node) for node, _ in sent]
    for client, (_, line) in zip(clients, sent, strict=True):
        client.send(*line.split("; "))
    cluster.run_until(lambda: not any(one.connection.flow.is_unanswered for one in clients), step_ms=100)
    replies = [one.replies()[-1] for one in clients]
    return [(*one, reply) for one, reply in zip(sent, replies, strict=True) if isinstance(reply, Exception)]


@pytest.mark.extended
@pytest.mark.parametrize(("size", "slow"), [(3, (2, 3)), (3, (1, 2, 3)), (5, (2, 3, 4))], ids=str)
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_writes_outlast_disks_that_have_just_become_slow(conflicts, size, slow):
    cluster = cluster_of(conflicts, size)
    cluster.call(1, "MSET b:old1 v b:old2 v")
    slow_down_disks(cluster, slow, 1_200)
    lines = WRITES + CONSENSUS_WRITES * (conflicts == "none")
    assert errors_of(cluster, lines, [1, 2]) == []
    assert errors_of(cluster, [line.replace("OP ", "OP 9").replace("#", "#2") for line in lines], [1, 2]) == []
    assert cluster.call(1, "GET b:1n") == b"1"


@pytest.mark.extended
@pytest.mark.parametrize("slow", [(2, 3), (1, 2, 3)], ids=str)
def test_table_writes_outlast_disks_that_have_just_become_slow(slow):
    cluster = TableCluster()
    cluster.create()
    slow_down_disks(cluster, slow, 1_200)
    add = {"UpdateExpression": "ADD n :n", **values(n=1)}
    updates = [{"Update": {"TableName": TABLE, "Key": item(pk=name), **add}} for name in "bc"]
    cluster.ask("UpdateItem", Key=item(pk="a"), **add)
    cluster.ask("PutItem", node=2, Item=item(pk="p"))
    cluster.ask("TransactWriteItems", TransactItems=updates)


@pytest.mark.parametrize("size_bytes", [1, 300 * KIB])
@pytest.mark.parametrize("operation", [0, 7])
def test_an_acknowledgement_counts_after_the_default_limit(operation, size_bytes):
    cluster = cluster_of("siblings")
    slow_down_disks(cluster, (2, 3), 1_500)
    began_ms = cluster.world.now_ms
    assert isinstance(cluster.put(1, b"k", bytes(size_bytes), operation=operation), PutResult)
    assert cluster.world.now_ms - began_ms < 1_550


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_clients_own_limit_does_not_grow(conflicts):
    cluster = cluster_of(conflicts)
    slow_down_disks(cluster, (1, 2, 3), 1_200)
    cluster.put(1, b"earlier", b"v")
    began_ms = cluster.world.now_ms
    assert isinstance(cluster.put(1, b"k", b"v", operation=7, timeout_ms=500), Failure)
    assert cluster.world.now_ms - began_ms < 550


@pytest.mark.parametrize("limit_ms", [REQUEST_TIMEOUT_DEFAULT_MS, 9_000])
def test_a_forwarded_retry_keeps_its_age_whatever_its_limit(limit_ms):
    """A coordinator that took the retry for younger could miss its first attempt, and apply it twice."""
    cluster = cluster_of("siblings")
    clock = cluster.nodes[1].ports.clock
    retry, limit = PutRequest(b"b", b"k", b"v", operation=7, repeated=True, age_ms=100), Limit(clock)
    limit.start(limit_ms)
    cluster.world.run(700)
    sent = with_forwarded_age(retry, limit, limit.left_ms())
    assert sent.age_ms + running_ms(sent, Limit(clock, PEER, limit.left_ms())) == pytest.approx(800, abs=1)


def test_the_default_limit_follows_a_slow_quorum_and_returns_to_normal():
    cluster = cluster_of("siblings")
    limits = cluster.nodes[1].router.parts.time_limits
    slow_down_disks(cluster, (3,), 600)
    for key in (b"a", b"b"):
        cluster.put(1, key, b"v")
    assert limits.limit_ms() == REQUEST_TIMEOUT_DEFAULT_MS, "the quorum does not need the slow disk"
    cluster.world.run(2_000)
    slow_down_disks(cluster, (2,), 600)
    cluster.put(1, b"c", b"v")
    assert limits.limit_ms() == REQUEST_TIMEOUT_DEFAULT_MS, "one delay is no trend"
    cluster.put(1, b"d", b"v")
    assert limits.limit_ms() > 2 * REQUEST_TIMEOUT_DEFAULT_MS
    cluster.world.run(COMMAND_WAIT_MS_MAX)
    assert limits.limit_ms() == REQUEST_TIMEOUT_DEFAULT_MS


@pytest.mark.parametrize("query", ["KV.KEYS b", "KV.QUERY b n EQ 1"])
def test_a_query_waits_longer_after_slow_quorums(query):
    cluster = cluster_of("siblings")
    cluster.call(1, "KV.INDEX CREATE b n n")
    until_ready(cluster)
    replies = (WriteReply, ScanReply, IndexReply)
    cluster.postpones = lambda sender, target, message: 1_200 if target == 1 and isinstance(message, replies) else 0
    for key in (b"a", b"b"):
        assert isinstance(cluster.put(1, key, b'{"n": 1}'), PutResult)
    assert sorted(cluster.call(1, query)[1]) == [b"a", b"b"]


LARGE_VALUE = Random(1).randbytes(8 * MIB)


def cluster_with_a_large_value(conflicts, is_reader_a_replica):
    """Return a cluster, and a node that lacks the value of `b:k`, behind a link that needs 1.3 s for it."""
    options = {"far": (), "way_ms": 0.1, "size": 4, "regions": ("",), "anti_entropy": False}
    cluster = NarrowCluster(6.5e6, f"conflicts={conflicts}", **options)
    cluster.talking.update(cluster.nodes)
    reader = cluster.second if is_reader_a_replica else cluster.fallback
    transmit = cluster.transmit
    cluster.transmit = lambda sender, target, message: None if target == reader else transmit(sender, target, message)
    assert isinstance(cluster.put(cluster.first, b"k", LARGE_VALUE), PutResult)
    cluster.transmit, cluster.far = transmit, (reader,)
    return cluster, reader


@pytest.mark.extended
@pytest.mark.parametrize("is_reader_a_replica", [False, True])
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_get_waits_for_a_large_value_on_a_slow_link(conflicts, is_reader_a_replica):
    cluster, reader = cluster_with_a_large_value(conflicts, is_reader_a_replica)
    result = cluster.call(partial(cluster.nodes[reader].get, GetRequest(b"b", b"k")))
    assert not isinstance(result, Failure) and result.siblings[0].value == LARGE_VALUE
    assert cluster.bytes_by_kind["ForwardReply"] < 2 * len(LARGE_VALUE), "no second replica was asked for a copy"


@pytest.mark.extended
@pytest.mark.parametrize("is_reader_a_replica", [False, True])
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_large_reply_does_not_extend_a_clients_own_limit(conflicts, is_reader_a_replica):
    cluster, reader = cluster_with_a_large_value(conflicts, is_reader_a_replica)
    began_ms = cluster.world.now_ms
    assert isinstance(cluster.call(partial(cluster.nodes[reader].get, GetRequest(b"b", b"k", timeout_ms=500))), Failure)
    assert cluster.world.now_ms - began_ms < 600
