"""The kinds of requests, and how their clients find a node: as real ones do, by CLUSTER SLOTS, Sentinel or chance."""

import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, NamedTuple

from benchmarks.scaling.hosts import Connection, Hosts, Words
from quorate.base.keyspace import slot_of_name
from quorate.metadata.redis_settings import SENTINEL_NAME

VALUE = "v" * 100
KEYS_PER_NODE = 100
DATABASES = 16
TABLE = "items"
SETTLE_MS = 2_000


class Application:
    """Sends requests through a pool of connections. A request that fails ends the benchmark."""

    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts
        self._rng = random.Random(0)
        self._pools: defaultdict[tuple[int, int], list[Connection]] = defaultdict(list)
        self._listeners: list[Connection] = []
        self._slot_masters: dict[int, int] = {}
        self._database_masters: dict[int, int] = {}
        self._sent = 0
        self._keys = KEYS_PER_NODE * hosts.shape.members

    def clients(self, workload: Workload, requests: int, count: int) -> list[Coroutine[Any, Any, None]]:
        """Return `count` clients that send `requests` between them, each one at a time."""
        numbers = iter(range(self._sent, self._sent + requests))
        self._sent += requests

        async def client() -> None:
            for number in numbers:
                await workload.request(self, number)

        return [client() for _ in range(count)]

    async def find_routes(self, workload: Workload) -> None:
        await (self._find_masters() if workload.as_redis else self._find_slots())

    async def _find_slots(self) -> None:
        for first, last, (_, port, *_), *_ in await self.call(1, ("CLUSTER", "SLOTS")):
            self._slot_masters |= dict.fromkeys(range(first, last + 1), port - self.hosts.base_port)

    async def _find_masters(self) -> None:
        for database in range(DATABASES):
            _, port = await self.call(1, ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", f"{SENTINEL_NAME}-db{database}"))
            self._database_masters[database] = int(port) - self.hosts.base_port

    def any_member(self) -> int:
        """The kernel gives a connection to a host's address to any of its workers."""
        return self._rng.randint(1, self.hosts.shape.members)

    async def call(self, member: int, *pipeline: Words, database: int = 0) -> Any:
        pool = self._pools[member, database]
        if database and not pool:
            pipeline = (("SELECT", str(database)), *pipeline)
        connection = pool.pop() if pool else self.hosts.connect(member)
        replies = await connection(pipeline)
        pool.append(connection)
        for reply in replies:
            if isinstance(reply, Exception):
                raise reply
        return replies[-1]

    async def call_dynamodb(self, operation: str, **body: Any) -> dict[str, Any]:
        reply = await self.hosts.call_dynamodb(self.any_member(), operation, body)
        assert "__type" not in reply, reply
        return reply

    async def fill(self) -> None:
        for first in range(0, self._keys, KEYS_PER_NODE):
            await self.call(self.any_member(), *[("SET", f"key{first + one}", VALUE) for one in range(KEYS_PER_NODE)])

    async def string(self, number: int, command: str, knows_ring: bool) -> None:
        key = f"key{number % self._keys if command == 'GET' else number}"
        member = self._slot_masters[slot_of_name(key.encode())] if knows_ring else self.any_member()
        reply = await self.call(member, ("GET", key) if command == "GET" else ("SET", key, VALUE))
        assert reply in ("OK", VALUE), reply

    async def transfer(self, number: int) -> None:
        await self.call(self.any_member(), *multi(("DECR", f"a{number}"), ("INCR", f"b{number}")))

    async def create_table(self) -> None:
        await self.call_dynamodb(
            "CreateTable",
            TableName=TABLE,
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )

    async def put_item(self, number: int) -> None:
        await self.call_dynamodb("PutItem", TableName=TABLE, Item={"id": {"S": str(number)}, "value": {"S": VALUE}})

    async def subscribe(self) -> None:
        await self.hosts.connect(2)([("SUBSCRIBE", "news")])

    async def publish(self, number: int) -> None:
        await self.call(self.any_member(), ("PUBLISH", "news", VALUE))

    async def create_index(self) -> None:
        await self.call(1, *[("HSET", f"users:{number}", "name", f"u{number}") for number in range(100)])
        await self.call(1, ("KV.INDEX", "CREATE", "users", "name", "name"))

    async def query(self, number: int) -> None:
        await self.call(self.any_member(), ("KV.QUERY", "users", "name", "EQ", f"u{number % 100}"))

    async def use_databases(self) -> None:
        for database in range(DATABASES):
            await self.call(1, ("SET", "key", VALUE), database=database)

    async def set_in_database(self, number: int) -> None:
        database = number % DATABASES
        await self.call(self._database_masters[database], ("SET", f"key{number}", VALUE), database=database)

    async def celery_job(self, number: int) -> None:
        """Send the commands of a producer that waits for its job's result, and those of the worker."""
        master = self._database_masters[0]
        call = partial(self.call, master)
        tag = str(number)
        result = f"celery-task-meta-{number}"
        listener = self._listeners.pop() if self._listeners else self.hosts.connect(master)
        await listener([("SUBSCRIBE", result)])
        await call(("LPUSH", "celery", VALUE))
        await call(("BRPOP", "celery", "celery3", "celery6", "celery9", "1"))
        await call(*multi(("ZADD", "unacked_index", tag, tag), ("HSET", "unacked", tag, VALUE)))
        await call(*multi(("ZREM", "unacked_index", tag), ("HDEL", "unacked", tag)))
        await call(("GET", result))
        await call(*multi(("SETEX", result, "86400", VALUE), ("PUBLISH", result, VALUE)))
        await call(("GET", result))
        await listener([("UNSUBSCRIBE", result)])
        self._listeners.append(listener)


def multi(*commands: Words) -> list[Words]:
    return [("MULTI",), *commands, ("EXEC",)]


class Workload(NamedTuple):
    request: Callable[[Application, int], Awaitable[None]]
    prepare: Callable[[Application], Any] | None = None
    as_redis: bool = False
    conflicts: str = ""
    clients: int = 0
    """The requests in flight, unless they grow with the cluster."""


def _strings(command: str, conflicts: str, knows_ring: bool) -> Workload:
    request = partial(Application.string, command=command, knows_ring=knows_ring)
    return Workload(request, Application.fill if command == "GET" else None, conflicts=conflicts)


WORKLOADS = {
    "SET": _strings("SET", "", True),
    "GET": _strings("GET", "", True),
    "lww SET": _strings("SET", "lww", True),
    "lww GET": _strings("GET", "lww", True),
    "none SET": _strings("SET", "none", True),
    "none GET": _strings("GET", "none", True),
    "SET at a host": _strings("SET", "", False),
    "GET at a host": _strings("GET", "", False),
    "PutItem": Workload(Application.put_item, Application.create_table),
    "MULTI of two keys": Workload(Application.transfer, conflicts="none", clients=48),
    "PUBLISH": Workload(Application.publish, Application.subscribe, clients=48),
    "index query": Workload(Application.query, Application.create_index),
    "16 databases": Workload(Application.set_in_database, Application.use_databases, as_redis=True),
    "Celery job": Workload(Application.celery_job, as_redis=True, clients=4),
}
"""Requests at a host, and those of the next four rows, go to any worker. The other clients know the ring."""


def by_cluster(names: list[str]) -> dict[tuple[bool, str], list[str]]:
    """Group workloads by the `as_redis` and `conflicts` of the cluster that they need."""
    groups = defaultdict(list)
    for name in names:
        groups[WORKLOADS[name].as_redis, WORKLOADS[name].conflicts].append(name)
    return groups


def prepare(applications: list[Application], workload: Workload) -> None:
    hosts = applications[0].hosts
    if workload.prepare is not None:
        hosts.run(*map(workload.prepare, applications))
        hosts.wait(SETTLE_MS)
    hosts.run(*[application.find_routes(workload) for application in applications])


def load(applications: list[Application], workload: Workload, requests: int, clients: int) -> None:
    applications[0].hosts.run(*[client for one in applications for client in one.clients(workload, requests, clients)])
