"""dogpile.cache: a region with cached functions."""

import racing
from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE

PORT = 0


def setup(port):
    global PORT
    PORT = port


def region(**options):
    arguments = {"host": "127.0.0.1", "port": PORT, **options}
    return make_region().configure("dogpile.cache.redis", expiration_time=60, arguments=arguments)


def test_values():
    cache = region(redis_expiration_time=120)
    cache.set("object", {"a": [1, None]})
    assert cache.get("object") == {"a": [1, None]}
    cache.delete("object")
    assert cache.get("object") is NO_VALUE


def test_many():
    cache = region(redis_expiration_time=120)
    entries = {f"many {number}": number for number in range(50)}
    cache.set_multi(entries)
    assert cache.get_multi(list(entries)) == list(entries.values())
    cache.delete_multi(list(entries))
    assert cache.get_multi(list(entries)) == [NO_VALUE] * 50


def test_functions():
    cache = region()
    calls = []

    @cache.cache_on_arguments()
    def square(number):
        calls.append(number)
        return number * number

    assert [square(3), square(3), square(4)] == [9, 9, 16]
    assert calls == [3, 4]
    square.invalidate(3)
    assert square(3) == 9
    assert calls == [3, 4, 3]


def test_distributed_lock():
    cache = region(distributed_lock=True, thread_local_lock=False, lock_timeout=10)
    assert cache.get_or_create("computed", lambda: 42) == 42
    assert cache.get_or_create("computed", lambda: 43) == 42


def test_racing_batches():
    def race(port):
        cache = region(port=port, **({"redis_expiration_time": 120} if port == PORT else {}))
        racing.check_batches(port, cache.set_multi, cache.delete_multi, cache.get_multi)

    racing.at_every_node(race)
