"""A full bucket refuses growth as a whole, can still be drained, and leaves other buckets alone."""

import pytest

from quorate.interface.membership import Leave
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.table_cluster import TABLE, Refused, TableCluster, item
from tests.support.protocols.cluster_client import call, server_of, session_of

pytestmark = [pytest.mark.extended, pytest.mark.cheap_cases]

FILL = f"SET b:big {'x' * 30_000}; wait 2500; PING"
each_kind = pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])


def is_oom(reply):
    return isinstance(reply, Exception) and str(reply).startswith("OOM ")


@each_kind
def test_a_full_bucket_refuses_only_growth_until_a_delete_makes_room(conflicts):
    cluster = RedisCluster(f"conflicts={conflicts} max_size=20KB")
    cluster.call(1, f"SET b:k v; SADD b:s a b c; ZADD b:z 1 a 2 b; HSET b:h f v g v; {FILL}")
    growing = "SET b:n v; INCR b:n; APPEND b:k v; SADD b:s d; ZADD b:z 1 d; HSET b:h n v; PFADD b:n a"
    growing += "; MSET a:n v b:n v; COPY b:k b:n; SUNIONSTORE b:n b:s; SET b:n v NX; GETSET b:n v; KV.PUT b:n v"
    lines = [line for line in growing.split("; ") if conflicts == "none" or "NX" not in line]
    for number, line in enumerate(lines):
        reply = cluster.call(1 + number % 4, line)
        assert is_oom(reply), line
        assert "'b'" in str(reply)
        assert "20KB" in str(reply)
    assert sum(node.quotas.refusals[b"b"] for node in cluster.nodes.values()) == len(lines)
    assert "EXECABORT" in str(session_of(cluster, 2).multi(["SET a:n v", "SET b:n v"]))
    assert cluster.call(2, "EXISTS a:n b:n") == 0
    for line in ("EXPIRE b:k 99", "PERSIST b:k", "GETDEL b:k", "SPOP b:s", "ZPOPMIN b:z", "HDEL b:h f", "SET a:k v"):
        reply = cluster.call(2, line)
        assert reply, line
        assert not isinstance(reply, Exception), line
    assert cluster.call(3, "DEL b:big; wait 2500; SET b:n v") == b"OK"


@pytest.mark.parametrize("placement", ["spread", "together"])
def test_workers_drain_a_full_queue_and_scripts_are_refused_whole(placement):
    cluster = RedisCluster(f"conflicts=none placement={placement} max_size=20KB")
    clients = [session_of(cluster, node) for node in cluster.nodes]  # Each node needs a server to run programs.
    client = clients[0]
    client.pipeline(f"RPUSH b:q {' '.join('abcdefghijkl')}", "XADD b:x 1 f v", "XADD b:x 2 f v", "HSET b:h f v")
    cluster.call(1, f"XGROUP CREATE b:x g 0; {FILL}")
    assert all(map(is_oom, client.pipeline("RPUSH b:q z", "XADD b:x * f v", "SET b:n v", "MSET b:m v b:n v")))
    script = "redis.call('LPOP', 'b:q'); redis.pcall('SET', 'b:n', ARGV[1]); return 1"
    assert is_oom(client.call("EVAL", script, 2, "b:q", "b:n", "x" * 5_000))
    assert client.pipeline("LLEN b:q", "EXISTS b:n") == [12, 0]
    assert client.call("EVAL", script, 2, "b:q", "b:n", "lock") == 1
    draining = "BLPOP b:q 1; LMOVE b:q b:w LEFT LEFT; BLMOVE b:q b:w LEFT LEFT 1; LTRIM b:q 0 1; RENAME b:q b:renamed"
    draining += "; XREADGROUP GROUP g c STREAMS b:x >; XACK b:x g 1; XDEL b:x 1; XTRIM b:x MAXLEN 0"
    for line in [*draining.split("; "), "HEXPIRE b:h 99 FIELDS 1 f"]:
        reply = client.call(*line.split())
        assert reply, line
        assert not isinstance(reply, Exception), line
    assert client.pipeline("XREADGROUP GROUP g new STREAMS b:x >") == [None]  # This writes only the consumer.


@pytest.mark.parametrize("remedy", ["KV.BUCKET b max_size=1MB", "KV.BUCKET b max_size=0", "FLUSHALL"])
def test_a_higher_limit_or_a_flush_makes_room_for_the_next_write(remedy):
    cluster = RedisCluster("max_size=20KB")
    assert is_oom(cluster.call(1, f"{FILL}; SET b:n v"))
    assert cluster.call(1, f"{remedy}; SET b:n v") == b"OK"


def test_a_returning_replica_catches_up_in_a_full_bucket_and_refuses_too():
    cluster = RedisCluster("max_size=20KB", size=3)
    cluster.kill(3)
    assert is_oom(cluster.call(1, f"{FILL}; SET b:n v"))
    cluster.come_back(3)
    assert is_oom(cluster.call(3, "wait 10000; SET b:n v"))
    assert cluster.nodes[3].router.sizes.report()["live_bytes"] > 30_000


def test_maxmemory_limits_all_databases_together_on_every_node():
    cluster = RedisCluster()
    assert cluster.call(1, "CONFIG SET maxmemory 40kb") == b"OK"
    assert cluster.call(2, "CONFIG GET maxmemory") == [b"maxmemory", b"40960"]
    assert cluster.call(2, f"{FILL}; SET k v") == b"OK"
    assert is_oom(cluster.call(3, f"SELECT 1; {FILL}; SELECT 2; SET k v"))
    info = dict(line.split(":") for line in cluster.call(4, "INFO memory").decode().splitlines()[1:])
    assert (info["maxmemory"], info["maxmemory_policy"]) == ("40960", "noeviction")
    assert 60_000 < int(info["used_memory"]) < 61_000
    assert cluster.call(1, "CONFIG SET maxmemory 0; wait 2000; SET k v") == b"OK"
    assert {node.ports.tasks["quotas"].state for node in cluster.nodes.values()} == {"idle"}


def test_a_full_table_refuses_items_but_can_be_emptied_and_deleted():
    cluster = TableCluster()
    cluster.create(StreamSpecification={"StreamEnabled": True, "StreamViewType": "OLD_IMAGE"})
    assert isinstance(call(cluster, "KV.BUCKET", f"dynamodb.{TABLE}", "when_full=evict"), Exception)
    call(cluster, "KV.BUCKET", f"dynamodb.{TABLE}", "max_size=20KB")
    cluster.ask("PutItem", Item=item(pk="big", text="x" * 30_000))
    cluster.world.run(2_500)
    put = {"Item": item(pk="new")}
    for operation, request in {
        "PutItem": put,
        "BatchWriteItem": {"RequestItems": {TABLE: [{"PutRequest": put}, {"DeleteRequest": {"Key": item(pk="big")}}]}},
        "TransactWriteItems": {"TransactItems": [{"Put": {"TableName": TABLE, **put}}]},
    }.items():
        with pytest.raises(Refused, match=r"ValidationException.*max_size"):
            cluster.ask(operation, **request)
    assert len(cluster.items()) == 1
    cluster.ask("DeleteItem", Key=item(pk="big"))
    assert cluster.items() == []
    cluster.ask("DeleteTable")


def test_bad_limits_are_refused():
    cluster = RedisCluster(size=3)
    lines = [f"KV.BUCKET b max_size={text}" for text in ("-1", "", "1XB", "0.1", "9999TB", "1e9")]
    lines += ["KV.BUCKET b when_full=x", "KV.DEFAULTS max_size=1GB", "CONFIG SET maxmemory 1mb maxmemory-policy x"]
    for line in lines:
        assert str(cluster.call(1, line)).startswith("ERR"), line
    assert cluster.nodes[1].quotas.limits == []


def test_only_writes_are_declared_as_growing():
    commands = server_of(RedisCluster(size=1), 1).commands.all.values()
    assert {"write" in command.flags for command in commands if command.traits.get("grows")} == {True}


def test_allow_oom_does_not_lift_the_limit_of_a_bucket():
    cluster = RedisCluster("conflicts=none max_size=20KB", size=3)
    cluster.call(1, f"CONFIG SET maxmemory 20k; {FILL}")
    script = "#!lua flags=allow-oom\nreturn redis.call('SET', KEYS[1], 'v')"
    assert "max_size" in str(session_of(cluster, 1).call("EVAL", script, 1, "b:n"))


def test_a_node_that_has_left_confirms_no_limit_from_its_outdated_ring():
    cluster = MembershipCluster(4)
    cluster.begin(1, Leave("n4"))
    cluster.run_until(lambda: not cluster.nodes[4].view.is_member, "it has left")
    assert call(cluster, "CONFIG", "SET", "maxmemory", "1gb") == b"OK"
    assert isinstance(call(cluster, "CONFIG", "SET", "maxmemory", "0", node=4), Exception)
