"""aiocache: its cache, and the decorator of cached functions."""

import asyncio

import racing
from aiocache import Cache, cached
from aiocache.lock import OptimisticLock, RedLock

PORT = 0


def setup(port):
    global PORT
    PORT = port


def connect(**options):
    return Cache(Cache.REDIS, endpoint="127.0.0.1", **{"port": PORT, **options})


async def test_values():
    async with connect(namespace="main") as cache:
        assert await cache.set("object", {"a": [1, None]}, ttl=60)
        assert await cache.get("object") == {"a": [1, None]}
        assert await cache.exists("object")
        assert await cache.delete("object") == 1
        assert await cache.get("object", default="default") == "default"


async def test_many():
    async with connect() as cache:
        entries = [(f"many {number}", number) for number in range(50)]
        assert await cache.multi_set(entries, ttl=60)
        assert await cache.multi_get([key for key, _ in entries]) == [value for _, value in entries]
        assert await cache.multi_set(entries)


async def test_lifetimes():
    async with connect() as cache:
        await cache.set("short", "value", ttl=0.5)
        assert await cache.expire("short", ttl=0)
        assert await cache.raw("pttl", "short") == -1
        assert await cache.expire("short", ttl=60)
        assert 50 < await cache.raw("ttl", "short") <= 60


async def test_counters():
    async with connect() as cache:
        assert await cache.increment("new counter") == 1
        assert await cache.increment("new counter", delta=5) == 6
        assert await cache.increment("new counter", delta=-2) == 4


async def test_clear():
    async with connect(namespace="cleared") as cache, connect(namespace="kept") as other:
        await cache.set("key", 1)
        await other.set("key", 2)
        await cache.clear(namespace="cleared")
        assert await cache.get("key") is None
        assert await other.get("key") == 2
        await other.clear()
        assert await other.get("key") is None


async def test_functions():
    calls = []

    @cached(ttl=60, cache=Cache.REDIS, endpoint="127.0.0.1", port=PORT, key="function")
    async def slow():
        calls.append(1)
        return "result"

    assert [await slow() for _ in range(3)] == ["result"] * 3
    assert len(calls) == 1


async def test_add():
    async with connect() as cache:
        assert await cache.add("added", "first")
        try:
            await cache.add("added", "second")
        except ValueError:
            return
        raise AssertionError("an existing key was added")


async def test_optimistic_lock():
    async with connect() as cache:
        await cache.set("watched", "first")
        async with OptimisticLock(cache, "watched") as lock:
            await lock.cas("second")
        assert await cache.get("watched") == "second"


async def test_lock():
    async with connect() as cache:
        async with RedLock(cache, "report", lease=10):
            pass
        async with RedLock(cache, "report", lease=10):
            pass


def test_racing_batches():
    def race(port):
        with asyncio.Runner() as runner:
            cache = connect(port=port, timeout=30)
            racing.check_batches(
                port,
                lambda entries: runner.run(cache.multi_set(list(entries.items()), ttl=60)),
                lambda keys: runner.run(cache.raw("delete", *keys)),
                lambda keys: runner.run(cache.multi_get(keys)),
            )

    racing.at_every_node(race)


def test_racing_counters():
    async def count(port):
        async with connect(port=port, timeout=30) as cache:
            return [await cache.increment("racing count") for _ in range(racing.TURNS)]

    racing.check_counts(racing.at_every_node(lambda port: asyncio.run(count(port))))
