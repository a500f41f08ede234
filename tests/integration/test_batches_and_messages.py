"""redis-py's pipelines and publish/subscribe, with their default settings, against a real cluster."""

import asyncio
from time import monotonic
from typing import Any

import pytest
from redis import Redis, ResponseError
from redis.asyncio import Redis as AsyncRedis
from redis.asyncio.cluster import RedisCluster as AsyncRedisCluster
from redis.cluster import RedisCluster

from tests.support.processes.cluster import Cluster

pytestmark = [pytest.mark.integration, pytest.mark.foreign]

PROTOCOLS = [2, 3]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_redis_py_pipeline_runs_as_a_transaction(shared_cluster: Cluster, protocol: int) -> None:
    with Redis(port=shared_cluster.port(1), protocol=protocol) as client:
        keys = [f"batch{protocol}:{i}" for i in range(300)]
        began_s, pipeline = monotonic(), client.pipeline()
        for key in keys:
            pipeline.set(key, key).expire(key, 100)
        assert pipeline.execute() == [True] * 2 * len(keys)
        for key in keys:
            pipeline.get(key)
        assert pipeline.execute() == [key.encode() for key in keys]
        with pytest.raises(ResponseError, match=r"pipeline\(transaction=False\)"):
            client.pipeline().append(keys[0], "x").append(keys[1], "x").execute()
        ttl = client.ttl(keys[-1])
        assert 99 - (monotonic() - began_s) <= ttl <= 100
        with pytest.raises(ResponseError, match="'SWAPDB' is not supported"):
            client.pipeline().set(keys[0], "new").execute_command("SWAPDB", keys[0]).execute()
        assert client.get(keys[0]) == keys[0].encode()
        with (
            pytest.raises(ResponseError, match="WATCH needs a conflicts=none bucket"),
            client.pipeline() as pipeline,
        ):
            pipeline.watch(keys[0])
        assert client.transaction(lambda batch: batch.delete(*keys[:32])) == [32]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_the_redis_py_cluster_client_can_run_a_transaction(shared_cluster: Cluster, protocol: int) -> None:
    with RedisCluster(host="127.0.0.1", port=shared_cluster.port(1), protocol=protocol) as client:
        key = f"batch{protocol}:{{tag}}"
        pipeline = client.pipeline(transaction=True)
        pipeline.set(key, "v").expire(key, 100).get(key)
        assert pipeline.execute() == [b"OK", 1, b"v"]
        assert client.pipeline().set(key, "w").get(f"batch{protocol}:other").get(key).execute() == [True, None, b"w"]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_the_asynchronous_redis_py_clients_can_run_transactions(shared_cluster: Cluster, protocol: int) -> None:
    async def work() -> None:
        key = f"batch{protocol}:{{async}}"
        async with AsyncRedis(port=shared_cluster.port(2), protocol=protocol) as client:
            batch: Any = client.pipeline()
            assert await batch.set(key, "v").get(key).execute() == [True, b"v"]
        async with AsyncRedisCluster(host="127.0.0.1", port=shared_cluster.port(2), protocol=protocol) as nodes:
            batch = nodes.pipeline(transaction=True)
            assert await batch.set(key, "w").get(key).execute() == [True, b"w"]

    asyncio.run(work())


def next_message(subscriber: Any) -> dict[str, Any]:
    """Return the next message, and skip subscription confirmations."""
    found = None
    while found is None or "subscribe" in found["type"]:
        found = subscriber.get_message(timeout=10)
        assert found is not None, "no message has come within 10 seconds"
    return dict(found)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_messages_reach_subscribers_on_all_nodes(shared_cluster: Cluster, protocol: int) -> None:
    channel = f"news{protocol}:sport"
    clients: list[Any] = [Redis(port=shared_cluster.port(number), protocol=protocol) for number in (1, 2, 3)]
    subscribers = [client.pubsub() for client in clients]
    for subscriber in subscribers:
        subscriber.subscribe(channel)
        assert subscriber.get_message(timeout=10)["type"] == "subscribe"
    subscribers[2].psubscribe("news*")
    assert subscribers[2].get_message(timeout=10)["data"] == 2
    sent = {number: [f"{number}: {word}".encode() for word in ("one", "two", "three")] for number in range(3)}
    for number, client in enumerate(clients):
        for text in sent[number]:
            assert client.publish(channel, text) == (2 if number == 2 else 1)
    for subscriber, kinds in zip(subscribers, (["message"], ["message"], ["message", "pmessage"]), strict=True):
        found = [next_message(subscriber) for _ in range(9 * len(kinds))]
        for kind in kinds:
            texts = [message["data"] for message in found if message["type"] == kind]
            # Only each connection's messages are ordered: those of different nodes travel on different links.
            assert {number: [text for text in texts if text in sent[number]] for number in sent} == sent
    assert clients[0].pubsub_numsub(channel) == [(channel.encode(), 1)]
    for subscriber, client in zip(subscribers, clients, strict=True):
        subscriber.close()
        client.close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_the_redis_py_cluster_client_can_publish_and_subscribe(shared_cluster: Cluster, protocol: int) -> None:
    with RedisCluster(host="127.0.0.1", port=shared_cluster.port(1), protocol=protocol) as client:
        subscriber: Any = client.pubsub()
        subscriber.subscribe("weather")
        assert subscriber.get_message(timeout=10)["type"] == "subscribe"
        client.publish("weather", "rain")
        assert next_message(subscriber)["data"] == b"rain"
        sharded: Any = client.pubsub()
        sharded.ssubscribe("weather")
        assert sharded.get_sharded_message(timeout=10)["type"] == "ssubscribe"
        assert client.spublish("weather", "snow") == 1
        found = None
        while found is None:
            found = sharded.get_sharded_message(timeout=10)
        assert found["data"] == b"snow"
        subscriber.close()
        sharded.close()


def test_an_asynchronous_subscriber_gets_thousands_of_messages_in_order(shared_cluster: Cluster) -> None:
    count = 5_000

    async def work() -> None:
        async with AsyncRedis(port=shared_cluster.port(1)) as reader, AsyncRedis(port=shared_cluster.port(2)) as writer:
            subscriber: Any = reader.pubsub(ignore_subscribe_messages=True)
            await subscriber.subscribe("numbers")
            await subscriber.get_message(timeout=10)
            batch: Any = writer.pipeline()
            for number in range(count):
                batch.publish("numbers", number)
            await batch.execute()
            found = []
            async for message in subscriber.listen():
                found.append(int(message["data"]))
                if len(found) == count:
                    break
            assert found == list(range(count))
            await subscriber.aclose()

    asyncio.run(asyncio.wait_for(work(), 60))
