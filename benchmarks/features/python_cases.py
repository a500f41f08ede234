"""Calls of the synchronous Python client. The first of each table is its plain operation."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from benchmarks.features.dataset import ALWAYS_WRITABLE, CONFLICTS_NONE, KEYS_PER_TAG, Dataset, Inputs
from benchmarks.features.timing import Call, Case, Group

Table = dict[str, Callable[[Inputs], Call]]


@dataclass
class Person:
    id: str
    city: str
    age: int
    note: str


def _tables(data: Dataset) -> list[Table]:
    client, stored = data.client, data.collections[ALWAYS_WRITABLE]

    def keys(**options: Any) -> Any:
        return client.bucket(stored.docs, **options)

    def written(conflicts: str = ALWAYS_WRITABLE, **options: Any) -> Any:
        return client.bucket(data.collections[conflicts].bucket, **options)

    def collection(kind: str, name: str) -> Any:
        bucket, _, key = name.partition(":")
        return getattr(client.bucket(bucket), kind)(key)

    def with_value(get: Callable[[str], Any], key: str) -> Call:
        return lambda: get(key).value

    def listed(iterate: Callable[..., Any], *arguments: Any) -> Call:
        return lambda: list(iterate(*arguments))

    def ten_keys(one: Inputs) -> list[str]:
        return [data.key(one.tag * KEYS_PER_TAG + at) for at in range(KEYS_PER_TAG)]

    def lock_and_release(bucket: Any, name: str) -> None:
        with bucket.lock(name):
            pass

    def transact(bucket: str, key: str) -> None:
        client.transaction(lambda inside: inside.bucket(bucket).update(key, lambda old: 1))

    reads: Table = {
        "get": lambda one: with_value(keys().get, one.key),
        "get, typed": lambda one: with_value(keys(type=Person).get, one.key),
        "contains": lambda one: partial(keys().contains, one.key),
        "ttl": lambda one: partial(keys().ttl, one.key),
        "map.get": lambda one: partial(collection("map", stored.hash).get, one.member),
        "set.contains": lambda one: partial(collection("set", stored.set).contains, one.member),
        "sorted_set.rank": lambda one: partial(collection("sorted_set", stored.zset).rank, one.member),
        "sorted_set.range": lambda one: partial(collection("sorted_set", stored.zset).range, one.number, one.last),
    }
    reads_of_ten: Table = {
        "get_many of ten": lambda one: partial(keys().get_many, ten_keys(one)),
        "keys_page of ten": lambda one: partial(keys().keys_page, "", KEYS_PER_TAG),
        "range of ten": lambda one: listed(keys().range, f"{{t{one.tag}}}"),
        "index.query of ten": lambda one: listed(client.bucket(data.indexed).index("city").query, f"c{one.tag}"),
        "bucket_sizes": lambda one: client.bucket_sizes,
    }
    writes: Table = {
        "put": lambda one: partial(written().put, one.new, data.document(one.number)),
        "put, typed": lambda one: partial(written(type=Person).put, one.new, Person(one.key, "c", 1, one.value)),
        "add": lambda one: partial(written().add, one.value),
        "update": lambda one: partial(keys().update, one.key, lambda old: {**old, "note": one.value}),
        "update, typed": lambda one: partial(keys(type=Person).update, one.key, lambda old: old),
        "expire": lambda one: partial(keys().expire, one.key, 9_000 + one.serial),
        "counter.increment": lambda one: written().counter("visits").increment,
        "map.put": lambda one: partial(collection("map", stored.hash).put, one.member, one.value),
        "lock and release": lambda one: partial(lock_and_release, written(CONFLICTS_NONE), one.new),
        "transaction": lambda one: partial(transact, data.collections[CONFLICTS_NONE].bucket, one.new),
    }
    whole_reads: Table = {
        "map.keys": lambda one: collection("map", stored.hash).keys,
        "map.all": lambda one: collection("map", stored.hash).all,
        "set.all": lambda one: collection("set", stored.set).all,
        "sorted_set.all": lambda one: collection("sorted_set", stored.zset).all,
        "keys": lambda one: listed(keys().keys),
    }
    return [reads, reads_of_ten, writes, whole_reads]


def _prepare(data: Dataset, make_call: Callable[[Inputs], Call]) -> Call:
    return make_call(Inputs(data))


def groups(data: Dataset) -> Iterator[Group]:
    for table in _tables(data):
        cases = [Case(name, partial(_prepare, data, make_call)) for name, make_call in table.items()]
        yield Group("python", cases, counts_client=True)
