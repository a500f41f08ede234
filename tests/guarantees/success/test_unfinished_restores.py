"""Until a restore is finished or aborted, no client finds its keys missing, or builds on that."""

from functools import cache, partial
from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.base.feature_level import LEVEL_0_17
from quorate.base.keyspace import ALL_BUCKETS, canonical_name
from quorate.dynamo.versions.actor import EPOCH_MASK
from quorate.interface.calls.call import AdminCall
from quorate.interface.calls.reports import ShowStatus
from quorate.interface.calls.restores import (
    AbortRestore,
    BeginRestore,
    FinishRestore,
    MergeRecords,
    StageRecords,
    StageRestore,
    StartRestore,
)
from quorate.interface.merged_backups import Source
from quorate.metadata.bucket_epochs import Restore
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.table_cluster import TABLE, Refused, TableCluster, definition, item
from tests.support.clusters.two_regions import US, TwoRegions
from tests.support.protocols.cluster_client import ClusterClient, call, server_of, session_of
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.bucket_commands import records_of

pytestmark = pytest.mark.extended

# Bucket `b` is being restored, and `a` is not.
ANY_BUCKET = """
    GET b:k | KV.GET b:k | EXISTS b:k | TTL b:k | TYPE b:k | SCARD b:set | MGET a:k b:k | DUMP b:k | SUNION a:set b:set
    SET b:k 1 | INCR b:k | SADD b:set x | SPOP b:set | GETDEL b:k | DEL b:k | DEL a:k b:k | EXPIRE b:k 9
    MSET a:k new b:k new | COPY b:k a:copy | COPY a:k b:k | MULTI; GET b:k; EXEC | MULTI; INCR b:k; GET b:k; EXEC
    KEYS * | KEYS b:* | SCAN 0 | DBSIZE | RANDOMKEY | KV.KEYS b | KV.QUERY b city EQ x | KV.CHANGES b
    KV.SNAPSHOT b OPEN | KV.SNAPSHOT b ROWS | FLUSHDB | FLUSHALL | KV.DROP b | KV.SWAP STAGE b
"""
CONFLICTS_NONE = """
    SET b:k 1 NX | LPOP b:list | BLPOP b:list 1 | LRANGE b:list 0 -1 | XREAD BLOCK 10 STREAMS b:s 0 | WATCH b:k
    MULTI; SET a:k new; GET b:k; EXEC | MULTI; GET a:k; GET b:k; EXEC | RENAME b:k a:copy
    EVAL return(redis.call('GET',KEYS[1])) 1 b:k | EVAL return(redis.call('GET','b:k')) 1 a:k
    EVAL return(redis.pcall('GET','b:k')) 1 a:k | EVAL redis.call('SET',KEYS[1],'new')redis.call('INCR','b:k') 1 a:k
"""


def routes(text: str) -> list[list[str]]:
    return [route.strip().split("; ") for line in text.strip().splitlines() for route in line.split("|")]


def ask(cluster: MembershipCluster, request: AdminCall[Any], node: int = 1) -> Any:
    reply = call(cluster, *request.words(), node=node)
    return reply if isinstance(reply, Exception) else request.read_reply(reply)


@cache
def backup(value: str) -> list[tuple[bytes, bytes]]:
    source = RedisCluster(size=1)
    source.call(1, f"SET b:k {value}")
    return [(canonical_name(bucket, key), body) for bucket, key, body in records_of(source)]


def start(cluster: MembershipCluster, bucket: bytes = b"b", mode: Any = "load") -> Any:
    return ask(cluster, StartRestore(Restore(mode, (bucket,), (bucket,), "quorate restore /backups")))


def load(cluster: MembershipCluster, bucket: bytes = b"b", value: str = "100") -> tuple[int, int]:
    """Restore `b:k` without finishing. Returns the ids of the restore and of its epoch."""
    number = start(cluster, bucket).id
    staged = ask(cluster, StageRestore(number)).staged
    assert ask(cluster, StageRecords(staged, backup(value))).restored == 1
    return number, staged


def is_loading(reply: Any) -> bool:
    return isinstance(reply, Exception) and str(reply).startswith("LOADING ")


@pytest.mark.parametrize("mode", ["load", "merge"])
@pytest.mark.parametrize(
    ("conflicts", "size", "as_redis"),
    [("none", 3, True), ("siblings", 4, False), ("lww", 1, False), ("none", 5, False)],
)
@pytest.mark.sample(4)
def test_every_route_to_a_loading_bucket_is_refused_and_others_serve(mode, conflicts, size, as_redis):
    cluster = RedisCluster(f"conflicts={conflicts}", size=size)
    cluster.call(1, f"KV.BUCKET a conflicts={conflicts}; SET a:k old; KV.INDEX CREATE b city city; KV.FEED ON b")
    clients = [ClusterClient(cluster, server_of(cluster, node)) for node in list(cluster.nodes)[:2]]
    for client in clients:
        client.server.configured_as_redis = as_redis
        client.call("GET", "b:k")
    number = start(cluster, mode=mode).id
    served = [
        (route, replies)
        for route in routes(ANY_BUCKET) + routes(CONFLICTS_NONE) * (conflicts == "none")
        for client in clients
        if "LOADING " not in str(replies := client.pipeline(*route))
    ]
    assert not served
    for client in clients:
        assert client.pipeline("GET a:k", "KEYS a:*", "SET a:n 1", "DEL a:n") == [b"old", [b"a:k"], b"OK", 1]
    ask(cluster, AbortRestore(number))
    assert clients[0].pipeline("KEYS *", "INCR b:k") == [[b"a:k"], 1]


def test_listings_that_cannot_include_the_bucket_keep_working():
    cluster = RedisCluster(size=1)
    cluster.call(1, "SET a:k 1")
    start(cluster)
    client = session_of(cluster, 1)
    assert b"loading:0" in client.call("INFO", "persistence")
    assert client.pipeline("KEYS a*", "SELECT 1", "DBSIZE", "FLUSHDB") == [[b"a:k"], b"OK", 0, b"OK"]
    client.server.logins.renew({"shop": user(write=("a",))})
    assert client.call("AUTH", "shop", PASSWORD) == b"OK"
    assert client.pipeline("SELECT 0", "DBSIZE", "FLUSHDB") == [b"OK", 1, b"OK"]


def test_a_restore_outlasts_a_power_cut_and_stays_reachable():
    cluster = RedisCluster(size=3)
    number, _ = load(cluster, ALL_BUCKETS)
    for node in cluster.nodes:
        cluster.kill(node)
        cluster.engines[node].lose_power()
    cluster.come_back(*cluster.nodes)
    cluster.world.run(90_000)
    for node in cluster.nodes:
        assert is_loading(cluster.call(node, "GET b:k")) and is_loading(cluster.call(node, "INCR other:k"))
        assert b"loading:1" in cluster.call(node, "INFO persistence") and not cluster.nodes[node].unready_reason()
        assert [one.id for one in ask(cluster, ShowStatus(), node).restores] == [number]
    ask(cluster, FinishRestore(number), node=2)
    assert cluster.call(3, "INCR b:k") == 101 and not ask(cluster, ShowStatus()).restores


def test_a_node_that_misses_the_end_keeps_refusing():
    cluster = RedisCluster(size=3)
    number, _ = load(cluster)
    cluster.part(3)
    assert ask(cluster, FinishRestore(number)).unreached == ["n3"]
    assert cluster.call(1, "GET b:k") == b"100" and is_loading(cluster.call(3, "KV.PUT b:k 1 W 1"))
    assert isinstance(start(cluster, b"c"), Exception) and not ask(cluster, ShowStatus()).restores


def test_a_second_restore_supersedes_the_first_and_refuses_its_records():
    cluster = RedisCluster(size=3)
    first, staged = load(cluster, value="first")
    assert "--abort" in str(start(cluster, ALL_BUCKETS))
    beside = start(cluster, b"c").id
    second, _ = load(cluster, value="second")
    late = [StageRecords(staged, backup("first")), MergeRecords(Source.WRITABLE, backup("first")), FinishRestore(first)]
    assert all(isinstance(ask(cluster, one), Exception) for one in late)
    ask(cluster, FinishRestore(second))
    assert cluster.call(2, "GET b:k") == b"second"
    assert [one.id for one in ask(cluster, ShowStatus()).restores] == [beside]


@pytest.mark.parametrize("end", [FinishRestore, AbortRestore])
@pytest.mark.sample(2)
def test_a_flush_before_the_restore_can_still_be_undone(end):
    cluster = RedisCluster(size=3)
    cluster.call(1, "SET b:k flushed; FLUSHALL")
    number, _ = load(cluster, ALL_BUCKETS)
    assert is_loading(cluster.call(1, "KV.SWAP ROLLBACK b"))
    ask(cluster, end(number))
    assert cluster.call(2, "GET b:k") == (b"100" if end is FinishRestore else None)
    assert cluster.call(2, "KV.SWAP ROLLBACK b; GET b:k") == b"flushed"


@pytest.mark.every_case
@pytest.mark.parametrize("bucket", [b"b", ALL_BUCKETS])
@pytest.mark.parametrize("was_flushed", [False, True])
def test_a_context_from_the_backups_cluster_replaces_its_value_unless_the_bucket_had_other_keys(bucket, was_flushed):
    source = RedisCluster(size=1)
    context = source.call(1, "KV.PUT b:k old")
    cluster = MembershipCluster()
    if was_flushed:
        call(cluster, "SET", "b:k", "other")
        assert not isinstance(call(cluster, "KV.DROP", "b"), Exception)
    number = start(cluster, bucket).id
    records = [(canonical_name(name, key), body) for name, key, body in records_of(source)]
    ask(cluster, BeginRestore(EPOCH_MASK // 2))
    ask(cluster, StageRecords(ask(cluster, StageRestore(number)).staged, records))
    ask(cluster, FinishRestore(number))
    call(cluster, "KV.PUT", "b:k", "new", "CTX", context)
    assert len(call(cluster, "KV.GET", "b:k")[1]) == 1 + was_flushed


def test_a_merge_into_a_serving_bucket_allows_no_export_and_ends_with_its_abort():
    cluster = RedisCluster(size=3)
    number = ask(cluster, StartRestore(Restore("merge", (b"b",), (), "quorate restore /backups --merge"))).id
    merge = MergeRecords(Source.WRITABLE, backup("100"))
    assert ask(cluster, merge).restored == 1 and cluster.call(2, "GET b:k") == b"100"
    assert all(isinstance(cluster.call(2, f"KV.SNAPSHOT b {step}"), Exception) for step in ("OPEN", "ROWS"))
    assert cluster.call(2, "KV.SNAPSHOT a OPEN") == 0
    ask(cluster, AbortRestore(number))
    assert isinstance(ask(cluster, merge), Exception) and cluster.call(2, "GET b:k") == b"100"


def test_members_can_change_during_a_restore():
    cluster = RedisCluster(size=4)
    number, _ = load(cluster)
    cluster.call(1, "KV.BUCKET b n=4; KV.BUCKET b conflicts=none")
    cluster.until_steady()
    assert is_loading(cluster.call(4, "GET b:k"))
    ask(cluster, FinishRestore(number))
    assert [cluster.call(node, "GET b:k") for node in cluster.nodes] == [b"100"] * 4


@pytest.mark.parametrize("bucket", [ALL_BUCKETS, f"dynamodb.{TABLE}".encode()])
@pytest.mark.sample(2)
def test_a_loading_table_is_unavailable_and_not_missing(bucket):
    cluster = TableCluster()
    start(cluster, bucket)
    key = {"Key": item(pk="a")}
    requests = {"GetItem": key, "DeleteItem": key, "Scan": {}, "DescribeTable": {}, "CreateTable": definition()}
    for operation, request in requests.items():
        with pytest.raises(Refused) as refused:
            cluster.ask(operation, **request)
        assert (refused.value.status, refused.value.kind) == (503, "ServiceUnavailable"), operation


def test_another_region_serves_only_when_it_has_the_keys():
    cluster = TwoRegions()
    number = start(cluster).id
    staged = ask(cluster, StageRestore(number)).staged
    cluster.postpones = lambda sender, target, message: 3_000 * ("Far" in type(message).__name__)
    ask(cluster, StageRecords(staged, backup("100")))
    assert is_loading(call(cluster, "GET", "b:k", node=US[0]))
    ask(cluster, FinishRestore(number))
    assert [call(cluster, "GET", "b:k", node=node) for node in US] == [b"100"] * 3


def test_a_local_read_of_a_loading_bucket_is_refused():
    cluster = TwoRegions()
    cluster.configure(b"b", conflicts="none")
    start(cluster)
    assert is_loading(session_of(cluster, US[0]).pipeline("READONLY", "GET b:k")[1])


def test_a_cluster_of_the_last_release_lists_no_restore():
    cluster = MembershipCluster(1, level=LEVEL_0_17)
    restore = Restore("load", (b"b",), (b"b",), "")
    refusal = cluster.call(partial(cluster.nodes[1].admin.restore_changes.start, restore))
    assert isinstance(refusal, Failure) and "quorate level raise" in refusal.message
