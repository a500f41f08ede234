"""redis-py, unchanged, against a cluster of real processes."""

import asyncio
import json

import pytest
from redis import ResponseError
from redis.asyncio.cluster import RedisCluster as AsyncRedisCluster
from redis.cluster import RedisCluster

from quorate.api.resp.commands.refused import REASONS_BY_COMMAND
from tests.support.processes.cluster import Cluster

pytestmark = pytest.mark.integration


NODES = 3
PROTOCOLS = [2, 3]


def coordinator_of(client: RedisCluster, key: str, cluster: Cluster) -> tuple[str, str]:
    """Return the node that the slot map names for the key, and the node that coordinated the key's only write."""
    node = client.get_node_from_key(key)
    assert node is not None
    where = json.loads(client.execute_command("KV.WHERE", key))
    held = [replica for replica in where["replicas"] if replica["state"] == "holds"]
    [actor] = held[0]["clock"]
    return next(member.name for member in cluster.members if member.client_address == node.name), actor.partition("@")[
        0
    ]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_redis_py_works_unchanged(shared_cluster: Cluster, protocol: int) -> None:
    bucket = f"sync{protocol}"
    with RedisCluster(host="127.0.0.1", port=shared_cluster.port(1), protocol=protocol) as client:
        assert len(client.get_nodes()) == NODES
        key = f"{bucket}:a"
        assert client.set(key, b"\0value\r\n")
        assert client.get(key) == b"\0value\r\n"
        assert client.expire(key, 100)
        assert 0 < client.ttl(key) <= 100
        assert client.persist(key)
        assert client.ttl(key) == -1
        assert client.set(key, "new", get=True, ex=50) == b"\0value\r\n"
        assert client.getdel(key) == b"new"
        assert client.get(key) is None
        assert client.mset_nonatomic({f"{bucket}:{i}": i for i in range(20)})
        assert client.mget_nonatomic([f"{bucket}:3", f"{bucket}:none"]) == [b"3", None]
        assert client.exists(f"{bucket}:1", f"{bucket}:2", f"{bucket}:none") == 2
        assert set(client.scan_iter(match=f"{bucket}:*")) == {f"{bucket}:{i}".encode() for i in range(20)}
        assert client.delete(f"{bucket}:1", f"{bucket}:none") == 1
        pipeline = client.pipeline()
        for i in range(20):
            pipeline.set(f"{bucket}:p{i}", i).get(f"{bucket}:p{i}")
        assert pipeline.execute() == [result for i in range(20) for result in (True, str(i).encode())]
        assert [client.set(f"{bucket}:lock", "x", nx=True) for _ in range(2)] == [True, None]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_cluster_client_shows_why_a_command_is_refused(shared_cluster: Cluster, protocol: int) -> None:
    with RedisCluster(host="127.0.0.1", port=shared_cluster.port(1), protocol=protocol) as client:
        for name in REASONS_BY_COMMAND:
            with pytest.raises(ResponseError, match=f"'{name.decode()}' is not supported: "):
                client.execute_command(name.decode(), "1", "2", "3")


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_redis_py_can_use_contexts(shared_cluster: Cluster, protocol: int) -> None:
    key = f"contexts{protocol}:k"
    with RedisCluster(host="127.0.0.1", port=shared_cluster.port(2), protocol=protocol) as client:
        client.execute_command("KV.PUT", key, "one", "TYPE", "text/plain")
        client.execute_command("KV.PUT", key, "two", "CTX", "")
        context, siblings = client.execute_command("KV.GET", key)
        assert sorted(sibling[0] for sibling in siblings) == [b"one", b"two"]
        client.execute_command("KV.PUT", key, "both", "CTX", context)
        context, siblings = client.execute_command("KV.GET", key)
        assert [sibling[0] for sibling in siblings] == [b"both"]
        client.execute_command("KV.DEL", key, "CTX", context)
        assert client.execute_command("KV.GET", key)[1] == []


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_redis_cluster_client_sends_each_key_directly_to_its_coordinator(
    shared_cluster: Cluster, protocol: int
) -> None:
    with RedisCluster(host="127.0.0.1", port=shared_cluster.port(3), protocol=protocol) as client:
        seen = set()
        for i in range(60):
            key = f"straight{protocol}:{i}"
            if i % 2:
                client.execute_command("KV.PUT", key, i)
            else:
                client.set(key, i)
            named, coordinated = coordinator_of(client, key, shared_cluster)
            assert named == coordinated
            seen.add(named)
        assert seen == {"n1", "n2", "n3"}


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_asynchronous_redis_py_works_unchanged(shared_cluster: Cluster, protocol: int) -> None:
    async def work() -> None:
        async with AsyncRedisCluster(host="127.0.0.1", port=shared_cluster.port(1), protocol=protocol) as client:
            keys = [f"async{protocol}:{i}" for i in range(50)]
            assert all(await asyncio.gather(*(client.set(key, key) for key in keys)))
            assert await asyncio.gather(*(client.get(key) for key in keys)) == [key.encode() for key in keys]
            assert await client.expire(keys[0], 100)
            assert 0 < await client.ttl(keys[0]) <= 100
            assert await client.delete(keys[0]) == 1
            assert await client.get(keys[0]) is None
            context = await client.execute_command("KV.PUT", keys[1], "new")
            assert context

    asyncio.run(work())


def test_redis_py_works_without_cluster_mode(shared_cluster: Cluster) -> None:
    """Any node answers for any key."""
    from redis import Redis

    with Redis(port=shared_cluster.port(1)) as one, Redis(port=shared_cluster.port(2), protocol=3) as two:
        for i in range(30):
            assert one.set(f"single:{i}", i)
            assert two.get(f"single:{i}") == str(i).encode()
        assert two.info()["redis_mode"] == "cluster"
        assert two.config_get("save") == {"save": ""}
