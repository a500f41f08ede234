"""With `as_redis`, every node looks like the same single Redis server."""

from pathlib import Path

import pytest

from quorate.base.errors import StartupError
from quorate.metadata.contents import decode_ring_value
from quorate.server.cluster.cluster_file import found_cluster
from quorate.server.configuration import NodeConfiguration, load_configuration
from tests.support.clusters.small_cluster import member
from tests.unit.api.resp.three_servers import RedisServers


@pytest.fixture
def cluster() -> RedisServers:
    servers = RedisServers()
    assert servers.client(1).call("CONFIG SET as_redis yes") == b"OK"
    return servers


def test_a_new_cluster_stores_the_as_redis_flag_and_the_bucket_defaults_that_it_implies(tmp_path: Path) -> None:
    metadata = decode_ring_value(
        found_cluster("c", [member(1)], NodeConfiguration(partitions=16, as_redis=True)).founding()
    )
    properties = metadata.buckets.properties(b"any")
    assert (metadata.redis.as_redis, properties.conflicts, properties.placement) == (True, "none", "together")
    with pytest.raises(StartupError, match="--conflicts lww"):
        load_configuration(None, {"data": str(tmp_path), "as_redis": True, "conflicts": "lww"})


def test_every_node_reports_itself_as_a_standalone_redis_server(cluster: RedisServers) -> None:
    client = cluster.client(3)
    assert b"standalone" in client.call("HELLO 3")
    assert {b"redis_mode:standalone", b"cluster_enabled:0"} <= set(client.call("INFO server cluster").split())
    assert "cluster support disabled" in client.call("CLUSTER SLOTS").message
    client.call("CONFIG SET as_redis no")
    assert b"cluster" in cluster.client(2).call("HELLO 3")


def test_pubsub_commands_report_on_all_running_nodes(cluster: RedisServers) -> None:
    for node in (1, 2, 3):
        cluster.client(node, "SUBSCRIBE all", f"SUBSCRIBE own{node}", "PSUBSCRIBE p*", "SSUBSCRIBE shard")
    client = cluster.client(1)
    assert client.call("PUBSUB NUMSUB all own2 none") == [b"all", 3, b"own2", 1, b"none", 0]
    assert client.call("PUBSUB CHANNELS") == [b"all", b"own1", b"own2", b"own3"]
    assert (client.call("PUBSUB NUMPAT"), client.call("PUBSUB SHARDNUMSUB shard")) == (1, [b"shard", 3])
    cluster.kill(3)
    assert client.call("PUBSUB NUMSUB all") == [b"all", 2]
    client.call("CONFIG SET as_redis no")
    assert client.call("PUBSUB NUMSUB all") == [b"all", 1]


def test_clients_of_other_nodes_are_listed_unblocked_and_killed(cluster: RedisServers) -> None:
    worker, admin = cluster.client(3, "CLIENT SETNAME worker"), cluster.client(2)
    number = worker.connection.number
    assert b"name=worker " in admin.call("CLIENT LIST")
    assert admin.call(f"CLIENT LIST ID {number}").count(b"\n") == 1
    worker.send("BLPOP queue 0")
    worker.wait(100)
    assert admin.call(f"CLIENT UNBLOCK {number} ERROR") == 1
    assert worker.pushes()[0].word == "UNBLOCKED"
    assert admin.call(f"CLIENT KILL ID {number}") == 1
    assert not worker.connection.open


def test_publish_counts_the_subscribers_of_all_nodes(cluster: RedisServers) -> None:
    client = cluster.client(1)
    *_, last = [cluster.client(node, "SSUBSCRIBE news", "PSUBSCRIBE n*", "SUBSCRIBE news") for node in (1, 2, 2, 3)]
    assert [client.call(line) for line in ("PUBLISH news a", "SPUBLISH news a", "PUBLISH other a")] == [8, 4, 0]
    assert client.call("EVAL return(redis.call('PUBLISH','news','a')) 0") == 8
    last.call("PUNSUBSCRIBE")
    last.wait(20)
    assert client.call("PUBLISH news a") == 7
    client.call("CONFIG SET as_redis no")
    assert client.call("PUBLISH news a") == 2


def test_the_subscriber_count_of_publish_follows_node_failures_and_restarts(cluster: RedisServers) -> None:
    def counts() -> set[int]:
        cluster.world.run(2_500)
        return {cluster.client(1).call(f"PUBLISH {channel} a") for channel in (0, 299)}

    for node in (2, 3):
        cluster.client(node, "SUBSCRIBE " + " ".join(map(str, range(300))))
    cluster.isolate(3)
    assert counts() == {1}
    cluster.heal()
    assert counts() == {2}
    for node, left in ((1, 2), (2, 1)):
        cluster.kill(node)
        cluster.restart(node)
        assert counts() == {left}


def test_commands_added_in_redis_7_4_work(cluster: RedisServers) -> None:
    client = cluster.client(1, "HSET h a 1 b 2", "XADD s 1-1 a 1", "XADD s 2-1 a 2", "WATCH h", resp3=False)
    assert client.call("HSCAN h 0 NOVALUES") == [b"0", [b"a", b"b"]]
    assert client.call("ZSCAN z 0 NOVALUES").word == "ERR"
    assert client.call("XREAD STREAMS s +") == [[b"s", [[b"2-1", [b"a", b"2"]]]]]
    cluster.client(1, "SUBSCRIBE a b")
    assert {b"watching_clients:1", b"pubsub_clients:1", b"pubsub_channels:2"} <= set(client.call("INFO").split())
