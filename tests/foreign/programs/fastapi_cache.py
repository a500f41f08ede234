"""fastapi-cache2: cached endpoints of a site, requested as a browser would."""

from fastapi import FastAPI
from fastapi.testclient import TestClient
from fastapi_cache import FastAPICache
from fastapi_cache.backends.redis import RedisBackend
from fastapi_cache.decorator import cache
from redis import asyncio as aioredis

PORT = 0


def setup(port):
    global PORT
    PORT = port


async def connect():
    backend = RedisBackend(aioredis.from_url(f"redis://127.0.0.1:{PORT}"))
    FastAPICache.init(backend, prefix="fastapi-cache")
    return backend


def test_endpoints():
    app = FastAPI(on_startup=[connect])
    calls = []

    @app.get("/items/{number}")
    @cache(expire=60)
    async def item(number: int):
        calls.append(number)
        return {"number": number}

    with TestClient(app) as browser:
        answers = [browser.get(f"/items/{number}") for number in (1, 1, 2)]
    assert [answer.json()["number"] for answer in answers] == [1, 1, 2]
    assert [answer.headers["X-FastAPI-Cache"] for answer in answers] == ["MISS", "HIT", "MISS"]
    assert calls == [1, 2]


async def test_backend():
    backend = await connect()
    await backend.set("key", b"value", expire=60)
    ttl, value = await backend.get_with_ttl("key")
    assert 50 < ttl <= 60
    assert value == b"value"
    assert await backend.clear(key="key") == 1
    assert await backend.get("key") is None


async def test_clear():
    backend = await connect()
    await backend.set("fastapi-cache:items:1", b"value")
    await FastAPICache.clear(namespace="items")
    assert await backend.get("fastapi-cache:items:1") is None
