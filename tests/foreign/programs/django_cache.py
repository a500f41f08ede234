"""Django's own RedisCache, configured as its documentation shows."""

import asyncio

import django
import racing
from django.conf import settings
from django.core.cache import cache
from django.core.cache.backends.redis import RedisCache
from django.http import HttpResponse
from django.test import RequestFactory
from django.views.decorators.cache import cache_page


def setup(port):
    location = f"redis://127.0.0.1:{port}"
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": location}},
    )
    django.setup()


def connect(port):
    return RedisCache(f"redis://127.0.0.1:{port}", {})


def test_values():
    cache.set("text", "hello")
    cache.set("object", {"a": [1, 2.5, None]}, timeout=None)
    cache.set("number", 7)
    assert cache.get("text") == "hello"
    assert cache.get("object") == {"a": [1, 2.5, None]}
    assert cache.get("number") == 7
    assert cache.get("missing", "default") == "default"
    assert "text" in cache
    assert cache.delete("text") is True
    assert cache.delete("text") is False
    assert cache.get("text") is None


def test_many():
    entries = {f"many {number}": number for number in range(50)}
    assert cache.set_many(entries, timeout=60) == []
    assert cache.get_many([*entries, "missing"]) == entries
    cache.delete_many(list(entries)[:49])
    assert cache.get_many(entries) == {"many 49": 49}


def test_lifetimes():
    cache.set("short", "value", timeout=0)
    assert cache.get("short") is None
    cache.set("touched", "value", timeout=60)
    assert cache.touch("touched", 0) is True
    assert cache.get("touched") is None
    assert cache.touch("touched", 60) is False


def test_counters():
    cache.set("visits", 1)
    assert cache.incr("visits") == 2
    assert cache.incr("visits", 10) == 12
    assert cache.decr("visits", 5) == 7
    assert cache.get("visits") == 7
    try:
        cache.incr("no counter")
    except ValueError:
        return
    raise AssertionError("a missing key was incremented")


def test_versions():
    cache.set("versioned", "old")
    assert cache.incr_version("versioned") == 2
    assert cache.get("versioned") is None
    assert cache.get("versioned", version=2) == "old"


def test_clear():
    cache.set_many({"one": 1, "two": 2})
    cache.clear()
    assert cache.get_many(["one", "two"]) == {}


def test_pages():
    calls = []

    @cache_page(60)
    def view(request):
        calls.append(request.path)
        return HttpResponse("page")

    for _ in range(3):
        assert view(RequestFactory().get("/page")).content == b"page"
    assert calls == ["/page"]


def test_asynchronous():
    async def use():
        await cache.aset("async", 1)
        assert await cache.aincr("async") == 2
        assert await cache.aget_many(["async", "missing"]) == {"async": 2}
        assert await cache.adelete("async") is True

    asyncio.run(use())


def test_add():
    assert cache.add("added", "first") is True
    assert cache.add("added", "second") is False
    assert cache.get("added") == "first"


def test_get_or_set():
    assert cache.get_or_set("computed", lambda: 42, timeout=60) == 42
    assert cache.get_or_set("computed", lambda: 43, timeout=60) == 42


def test_racing_batches():
    def race(port):
        own = connect(port)
        racing.check_batches(port, own.set_many, own.delete_many, lambda keys: list(map(own.get_many(keys).get, keys)))

    racing.at_every_node(race)


def test_racing_counters():
    def count(port):
        own = connect(port)
        return [own.incr("racing count") for _ in range(racing.TURNS)]

    cache.set("racing count", 0)
    racing.check_counts(racing.at_every_node(count))
    assert cache.get("racing count") == racing.TURNS * len(racing.PORTS)
