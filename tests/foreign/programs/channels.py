"""Django Channels with the layer of channels_redis that publishes: groups of consumers at two nodes."""

import asyncio

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from redis.asyncio import Redis

PORTS = ()


def setup(port):
    global PORTS
    PORTS = (port, port + 1)


async def until_subscribed(port, channel):
    """Wait until the channel has a subscriber, because the channel layer does not wait for the reply to SUBSCRIBE."""
    async with Redis(port=port) as client:
        while dict(await client.pubsub_numsub(channel))[channel.encode()] == 0:
            pass


async def test_groups():
    first, second = (RedisPubSubChannelLayer(hosts=[("127.0.0.1", port)]) for port in PORTS)
    here, there = await first.new_channel(), await second.new_channel()
    await first.group_add("chat", here)
    await second.group_add("chat", there)
    for port in PORTS:
        await until_subscribed(port, "asgi__group__chat")
    await first.group_send("chat", {"type": "message", "text": "hello"})
    for layer, channel in ((first, here), (second, there)):
        received = await asyncio.wait_for(layer.receive(channel), 10)
        assert received == {"type": "message", "text": "hello"}
    await second.group_discard("chat", there)
    await first.group_send("chat", {"type": "message", "text": "bye"})
    await first.send(there, {"type": "message", "text": "only you"})
    assert (await asyncio.wait_for(second.receive(there), 10))["text"] == "only you"
    assert (await asyncio.wait_for(first.receive(here), 10))["text"] == "bye"


async def test_stored_messages():
    layer = RedisChannelLayer(hosts=[("127.0.0.1", PORTS[0])])
    channel = await layer.new_channel()
    await layer.send(channel, {"type": "message"})
    assert await asyncio.wait_for(layer.receive(channel), 10) == {"type": "message"}
