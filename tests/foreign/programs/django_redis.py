"""django-redis: what it adds to Django's own cache."""

import django
import racing
from django.conf import settings
from django.core.cache import cache
from django_redis.cache import RedisCache


def setup(port):
    options = {"CLIENT_CLASS": "django_redis.client.DefaultClient"}
    settings.configure(
        CACHES={
            "default": {
                "BACKEND": "django_redis.cache.RedisCache",
                "LOCATION": f"redis://127.0.0.1:{port}",
                "OPTIONS": options,
            }
        }
    )
    django.setup()


def connect(port):
    return RedisCache(f"redis://127.0.0.1:{port}", {})


def test_values():
    cache.set("text", "hello")
    cache.set("object", {"a": [1, 2.5, None]}, timeout=None)
    assert cache.get("text") == "hello"
    assert cache.get("object") == {"a": [1, 2.5, None]}
    assert "text" in cache
    assert cache.delete("text")
    assert cache.get("text", "default") == "default"


def test_many():
    entries = {f"many {number}": number for number in range(50)}
    cache.set_many(entries, timeout=60)
    assert cache.get_many([*entries, "missing"]) == entries
    assert cache.delete_many(list(entries)[:49]) == 49
    assert cache.get_many(entries) == {"many 49": 49}


def test_lifetimes():
    cache.set("lasting", "value", timeout=None)
    assert cache.ttl("lasting") is None
    assert cache.expire("lasting", timeout=60)
    assert 50 < cache.ttl("lasting") <= 60
    assert cache.pexpire("lasting", timeout=30_500)
    assert 20_000 < cache.pttl("lasting") <= 30_500
    assert cache.persist("lasting")
    assert cache.ttl("lasting") is None
    assert cache.touch("lasting", 0)
    assert cache.ttl("lasting") == 0
    assert cache.get("lasting") is None


def test_patterns():
    cache.set_many({"fruit apple": 1, "fruit pear": 2, "bread": 3})
    assert sorted(cache.keys("fruit *")) == ["fruit apple", "fruit pear"]
    assert sorted(cache.iter_keys("fruit *")) == ["fruit apple", "fruit pear"]
    assert cache.delete_pattern("fruit *") == 2
    assert cache.keys("fruit *") == []
    assert cache.get("bread") == 3


def test_counters():
    cache.set("visits", 1)
    assert cache.incr("visits") == 2
    assert cache.decr("visits", 5) == -3
    assert cache.get("visits") == -3


def test_clear():
    cache.set_many({"one": 1, "two": 2})
    cache.clear()
    assert cache.get_many(["one", "two"]) == {}


def test_sets():
    assert cache.sadd("colours", "red", "green", "blue") == 3
    assert cache.scard("colours") == 3
    assert cache.sismember("colours", "red")
    assert cache.srem("colours", "red") == 1
    assert cache.smembers("colours") == {"green", "blue"}
    cache.sadd("warm", "green", "yellow")
    assert cache.sinter("colours", "warm") == {"green"}
    assert cache.sunion("colours", "warm") == {"green", "blue", "yellow"}
    assert cache.sdiff("colours", "warm") == {"blue"}


def test_hashes():
    cache.hset("person", "name", "Ada")
    cache.hset("person", "age", 36)
    assert cache.hlen("person") == 2
    assert sorted(cache.hkeys("person")) == ["age", "name"]
    assert cache.hexists("person", "age")
    assert cache.hdel("person", "age") == 1
    assert not cache.hexists("person", "age")


def test_add():
    assert cache.add("added", "first") is True
    assert cache.add("added", "second") is False


def test_lock():
    with cache.lock("report", timeout=10):
        assert not cache.lock("report", timeout=10).acquire(blocking=False)
    assert cache.lock("report", timeout=10).acquire(blocking=False)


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
