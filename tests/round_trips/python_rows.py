"""The calls that both Python clients share. Only the round trips between nodes count."""

from collections.abc import Callable, Coroutine, Iterator, Sequence
from functools import partial
from itertools import count
from typing import Any

from quorate.base.errors import CallerError
from quorate.client.asynchronous import Bucket, Client
from quorate.client.asynchronous_transactions import Transaction
from quorate.client.blocking import finish
from quorate.client.index_checks import IndexChecks
from quorate.client.wire.protocol import Command, Reply
from tests.round_trips.far_cluster import MANY, REFUSED, FarCluster, Row

_TIMEOUT_MS = 10_000

_Call = Coroutine[Any, Any, object]


class _VirtualCalls:
    """Implements `quorate.client.calls.Calls` with one node, and without retries."""

    timeout_ms = _TIMEOUT_MS

    def __init__(self, cluster: FarCluster, node: int) -> None:
        self._cluster = cluster
        self._node = node
        self.indexed_fields: dict[bytes, tuple[float, list[str]]] = {}
        self.index_checks = IndexChecks()

    def level(self) -> int:
        return self._cluster.nodes[self._node].level()

    async def sleep(self, seconds: float) -> None:
        self._cluster.world.run(1_000 * seconds)

    async def execute(self, command: Command, bucket: bytes, timeout_ms: float | None) -> Reply:
        return (await self.execute_many([command], bucket, timeout_ms))[0]

    async def execute_many(self, batch: Sequence[Command], bucket: bytes, timeout_ms: float | None) -> list[Reply]:
        now_ms = self._cluster.ports[self._node].monotonic_ms()
        replies = self._cluster.exchange(self._node, b"".join([one.payload(_TIMEOUT_MS, now_ms) for one in batch]))
        for reply in replies:
            if isinstance(reply, Exception):
                raise CallerError(str(reply))
        return replies


async def _lock_and_release(bucket: Bucket[Any], key: str) -> None:
    async with bucket.lock(key):
        pass


_STRING, _COUNTER, _HASH, _SET, _SORTED_SET = "SET $ 1", "INCR $", "HSET $ f 1", "SADD $ m", "ZADD $ 1 m"
_CALLS: dict[str, tuple[str, Callable[[Bucket[Any], str], _Call]]] = {
    "get": (_STRING, lambda bucket, key: bucket.get(key)),
    "contains": (_STRING, lambda bucket, key: bucket.contains(key)),
    "ttl": (_STRING, lambda bucket, key: bucket.ttl(key)),
    "range_page": (_STRING, lambda bucket, key: bucket.range_page(key)),
    "put": (_STRING, lambda bucket, key: bucket.put(key, 2)),
    "update": (_STRING, lambda bucket, key: bucket.update(key, lambda old: 2)),
    "delete": (_STRING, lambda bucket, key: bucket.delete(key)),
    "expire": (_STRING, lambda bucket, key: bucket.expire(key, 99)),
    "lock, and its release": ("DEL $", _lock_and_release),
    "counter.get": (_COUNTER, lambda bucket, key: bucket.counter(key).get()),
    "counter.increment": (_COUNTER, lambda bucket, key: bucket.counter(key).increment()),
    "expire, of a counter": (_COUNTER, lambda bucket, key: bucket.expire(key, 99)),
    "map.get": (_HASH, lambda bucket, key: bucket.map(key).get("f")),
    "map.all": (_HASH, lambda bucket, key: bucket.map(key).all()),
    "map.put": (_HASH, lambda bucket, key: bucket.map(key).put("f", 2)),
    "map.increment": (_HASH, lambda bucket, key: bucket.map(key).increment("f")),
    "map.remove": (_HASH, lambda bucket, key: bucket.map(key).remove("f")),
    "set.all": (_SET, lambda bucket, key: bucket.set(key).all()),
    "set.add": (_SET, lambda bucket, key: bucket.set(key).add("other")),
    "set.remove": (_SET, lambda bucket, key: bucket.set(key).remove("m")),
    "sorted_set.range": (_SORTED_SET, lambda bucket, key: bucket.sorted_set(key).range()),
    "sorted_set.put": (_SORTED_SET, lambda bucket, key: bucket.sorted_set(key).put("m", 2)),
    "sorted_set.increment": (_SORTED_SET, lambda bucket, key: bucket.sorted_set(key).increment("m")),
}


def _client(cluster: FarCluster, node: int) -> Client:
    return Client(_VirtualCalls(cluster, node))


def _cell(cluster: FarCluster, call: _Call) -> str:
    try:
        return str(cluster.count(partial(finish, call))[0])
    except CallerError:
        if cluster.bucket_view().uses_consensus:
            raise
        return REFUSED


async def _update(key: str, transaction: Transaction) -> None:
    await transaction.bucket("b").update(key, lambda old: 2)


async def _list_keys(bucket: Bucket[Any], prefix: str) -> None:
    assert len([key async for key in bucket.keys(prefix)]) == MANY


def one_key_rows(cluster: FarCluster) -> Iterator[Row]:
    nodes, numbers = cluster.nodes_by_role(b"b", b"{k}"), count()
    clients = [_client(cluster, node) for node in nodes]
    for name, (set_up, call) in _CALLS.items():
        cells = []
        for client in clients:
            key = f"{{k}}python{next(numbers)}-"
            cluster.client(nodes[0]).call(*set_up.replace("$", f"b:{key}").split())
            cells.append(_cell(cluster, call(client.bucket("b"), key)))
        yield name, cells
    updates = [client.transaction(partial(_update, f"{{k}}python{next(numbers)}")) for client in clients]
    yield "transaction with one update", [_cell(cluster, update) for update in updates]


def many_keys_rows(cluster: FarCluster) -> Iterator[Row]:
    bucket, keys = _client(cluster, 2).bucket("b"), [f"python{at}" for at in range(MANY)]
    yield "put_many", [_cell(cluster, bucket.put_many(dict.fromkeys(keys, 1)))]
    yield "get_many", [_cell(cluster, bucket.get_many(keys))]
    yield "keys", [_cell(cluster, _list_keys(bucket, "python"))]
    yield "delete_many", [_cell(cluster, bucket.delete_many(keys))]
