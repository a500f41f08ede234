"""Random commands leave the same value, content type and lifetime, whichever interface runs them.

Each interface has its own keys on one node. After every round of commands, all are compared with those of the
commands that ran alone. Rounds are far apart, so a lifetime that restarts by mistake, or fails to, is seen.
"""

import asyncio
import gc
import socket
import traceback
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import pairwise
from random import Random
from typing import Any

import aiohttp
import pytest
import uvloop
from msgspec.structs import replace

from quorate import aio
from quorate.api.http_server import HttpServer
from quorate.base.errors import CallerError
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.clusters import small_cluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.protocols.fake_store import FakeScheduler

pytestmark = pytest.mark.cheap_cases

Words = list[str]
ROUND_MS = 5_000
TOLERANCE_MS = 1_000
"""The interfaces run one after the other, so their clocks differ a little."""

COMMANDS_IN_ALL_INTERFACES = [
    "SET {k} 5", "SET {k} text", "SET {k} 7 EX {s}", "DEL {k}", "INCRBY {k} 3", "INCRBYFLOAT {k} 0.5",
    "HSET {k} {m} 1", "HDEL {k} {m}", "HINCRBY {k} {m} 2", "SADD {k} {m}", "SREM {k} {m}",
    "ZADD {k} 2 {m}", "ZINCRBY {k} 1.5 {m}", "ZREM {k} {m}", "EXPIRE {k} {s}", "PERSIST {k}",
]  # fmt: skip
REDIS_ONLY_COMMANDS = [
    "APPEND {k} 1", "SETRANGE {k} 1 2", "SET {k} 9 KEEPTTL", "GETSET {k} 4", "GETDEL {k}", "GETEX {k} EX {s}",
    "SET {k} 8 NX", "SET {k} 6 XX GET", "EXPIRE {k} {s} NX", "EXPIRE {k} 0", "RPUSH {k} {m}", "LPOP {k}",
    "LMOVE {k} {o} LEFT RIGHT", "ZPOPMIN {k}", "PFADD {k} {m}", "RENAME {k} {o}", "COPY {k} {o} REPLACE",
    "SMOVE {k} {o} {m}", "SUNIONSTORE {k} {k} {o}", "ZUNIONSTORE {k} 1 {o}", "HSETNX {k} {m} 3",
]  # fmt: skip
RUN_ALL_SCRIPT = "for _, line in ipairs(ARGV) do redis.pcall(unpack(cjson.decode(line))) end"
KEYS = ("x", "y")


class Node:
    def __init__(self, ttl: int, conflicts: Any = "none") -> None:
        self.cluster = SmallCluster(
            1, defaults=BucketProperties(n=1, r=1, w=1, conflicts=conflicts, strict=True, ttl=ttl)
        )
        self.server = server_of(self.cluster, 1)
        self.redis = ClusterClient(self.cluster, self.server)

    def state(self, name: str) -> tuple[Any, ...]:
        """The value, the content type and the expiry."""
        rows = self.redis.call("KV.GET", name)[1]
        return (rows[-1][0], rows[-1][1], rows[-1][3]) if rows else (None, None, 0)

    def check(self, buckets: list[str], history: list[list[Words]]) -> None:
        for key in KEYS:
            *expected, expiry_ms = self.state(f"alone:{key}")
            for bucket in buckets:
                *found, found_ms = self.state(f"{bucket}:{key}")
                assert found == expected, (bucket, key, history[-4:])
                assert abs(found_ms - expiry_ms) < TOLERANCE_MS, (bucket, key, history[-4:])
        self.cluster.world.run(ROUND_MS)


def draw_commands(random: Random, templates: list[str]) -> list[Words]:
    """Return one round of random commands, with a placeholder for the bucket of each key."""
    keys = [f"%:{key}" for key in KEYS]
    return [
        random.choice(templates)
        .format(k=random.choice(keys), o=random.choice(keys), m=random.choice("ab"), s=random.choice((7, 23, 500)))
        .split()
        for _ in range(random.randint(1, 5))
    ]


def in_bucket(bucket: str, commands: list[Words]) -> list[Words]:
    return [[word.replace("%", bucket) for word in words] for words in commands]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("ttl", [0, 33])
@pytest.mark.parametrize("seed", range(18))
def test_commands_give_the_same_result_alone_in_a_transaction_and_in_a_script(seed: int, ttl: int) -> None:
    random, node, history = Random(seed), Node(ttl), []
    call = node.redis.call
    for _ in range(20):
        commands = draw_commands(random, random.sample(COMMANDS_IN_ALL_INTERFACES + REDIS_ONLY_COMMANDS, 12))
        history.append(commands)
        if random.random() < 0.15:
            for bucket in ("alone", "multi", "lua"):
                call("KV.PUT", f"{bucket}:x", "12", "TYPE", "text/plain")
        alone = [call(*words) for words in in_bucket("alone", commands)]
        call("MULTI")
        for words in in_bucket("multi", commands):
            call(*words)
        assert list(map(str, node.redis.call("EXEC"))) == list(map(str, alone)), commands
        lines = [str(words).replace("'", '"') for words in in_bucket("lua", commands)]
        assert call("EVAL", RUN_ALL_SCRIPT, 2, "lua:x", "lua:y", *lines) is None
        node.check(["multi", "lua"], history)


async def run_over_http(client: aiohttp.ClientSession, words: Words) -> None:
    name, key, *rest = words
    path = f"/v1/buckets/http/keys/{key[2:]}"
    kind = {"H": "hash", "S": "set", "Z": "sorted-set"}.get(name[0])
    element = f"{path}/cells/{rest[0 if kind == 'hash' else -1] if rest else ''}?type={kind}"
    number = rest[-1 if kind == "hash" else 0] if rest else ""
    method, url, body = {
        "SET": ("PUT", path + (f"?ttl={rest[-1]}" if "EX" in rest else ""), number),
        "DEL": ("DELETE", path, ""),
        "SADD": ("PUT", element, ""),
        **dict.fromkeys(("INCRBY", "INCRBYFLOAT"), ("POST", path, number)),
        **dict.fromkeys(("HSET", "ZADD"), ("PUT", element, number)),
        **dict.fromkeys(("HINCRBY", "ZINCRBY"), ("POST", element, number)),
        **dict.fromkeys(("HDEL", "SREM", "ZREM"), ("DELETE", element, "")),
    }[name]
    async with client.request(method, url, data=body.encode()) as response:
        assert response.status in (200, 204, 400, 409)


async def run_in_python_client(bucket: Any, words: Words) -> None:
    name, key, *rest = words[0], words[1][2:], *words[2:]
    calls: dict[str, Callable[[], Awaitable[Any]]] = {
        "SET": lambda: bucket.put(key, rest[0].encode(), ttl=int(rest[-1]) if "EX" in rest else None, content_type=""),
        "DEL": lambda: bucket.delete(key),
        "INCRBY": lambda: bucket.counter(key).increment(int(rest[0])),
        "INCRBYFLOAT": lambda: bucket.counter(key).increment(float(rest[0])),
        "HSET": lambda: bucket.map(key).put(rest[0], int(rest[1])),
        "HDEL": lambda: bucket.map(key).remove(rest[0]),
        "HINCRBY": lambda: bucket.map(key).increment(rest[0], int(rest[1])),
        "SADD": lambda: bucket.set(key).add(rest[0]),
        "SREM": lambda: bucket.set(key).remove(rest[0]),
        "ZADD": lambda: bucket.sorted_set(key).put(rest[1], float(rest[0])),
        "ZINCRBY": lambda: bucket.sorted_set(key).increment(rest[1], float(rest[0])),
        "ZREM": lambda: bucket.sorted_set(key).remove(rest[0]),
        "EXPIRE": lambda: bucket.expire(key, int(rest[0])),
        "PERSIST": lambda: bucket.expire(key, None),
    }
    with suppress(CallerError):
        await calls[name]()


async def compare_with_clients(node: Node, redis_socket: socket.socket, random: Random) -> None:
    loop = asyncio.get_running_loop()

    async def run_node() -> None:
        while True:
            # Almost no virtual time passes while the clients wait for real sockets, however long that takes.
            node.cluster.world.run(1 if node.cluster.nodes[1].load.in_flight else 0.01)
            await asyncio.sleep(0)

    http = HttpServer(node.cluster.nodes[1], node.cluster.ports[1], FakeScheduler())
    redis_listener = await loop.create_server(node.server.connect, sock=redis_socket)
    http_listener = await loop.create_server(http, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{http_listener.sockets[0].getsockname()[1]}"
    running, history = loop.create_task(run_node()), []
    try:
        async with aiohttp.ClientSession(url, skip_auto_headers=["Content-Type"]) as client:
            for _ in range(40):
                commands = draw_commands(random, COMMANDS_IN_ALL_INTERFACES)
                history.append(commands)
                # A new connection for each round: the jump of the node's clock would make the commands seem late.
                async with aio.connect(f"127.0.0.1:{redis_socket.getsockname()[1]}") as python:
                    for words in commands:
                        name, *arguments = in_bucket("alone", [words])[0]
                        # Python and HTTP have one increment for any number, and Redis has another for fractions.
                        node.redis.call("INCRBYFLOAT" if name == "INCRBY" else name, *arguments)
                        await run_in_python_client(python.bucket("python"), words)
                        if words[0] in ("EXPIRE", "PERSIST"):  # HTTP changes a TTL only together with a write.
                            node.redis.call(*in_bucket("http", [words])[0])
                        else:
                            await run_over_http(client, words)
                node.check(["python", "http"], history)
    finally:
        running.cancel()
        http.abort()
        redis_listener.close()
        http_listener.close()


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["none", "siblings"])
@pytest.mark.parametrize("ttl", [0, 33])
def test_commands_give_the_same_result_over_the_redis_protocol_http_and_python(
    ttl: int, conflicts: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listening,
        asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
    ):
        # The Python client connects to the address that the ring names.
        address, member = f"127.0.0.1:{listening.getsockname()[1]}", vars(small_cluster)["member"]
        monkeypatch.setattr(small_cluster, "member", lambda *given: replace(member(*given), client_address=address))
        runner.run(compare_with_clients(Node(ttl, conflicts), listening, Random(f"{ttl} {conflicts}")))


@pytest.mark.sample(10)
@pytest.mark.parametrize("command", ["APPEND b:k 1", "SETRANGE b:k 0 2", "SET b:k 2 KEEPTTL", "COPY b:k b:new"])
@pytest.mark.parametrize("conflicts", ["none", "siblings"])
@pytest.mark.parametrize(("lifetime", "ttl"), [("TTL b:k", 33), ("EXPIRE b:k 33", 23), ("PERSIST b:k", -1)])
def test_a_write_restarts_a_bucket_ttl_but_not_a_key_ttl(command: str, conflicts: str, lifetime: str, ttl: int) -> None:
    node = Node(33, conflicts)
    node.redis.call("SET", "b:k", 1)
    node.redis.call(*lifetime.split())
    node.cluster.world.run(10_000)
    node.redis.call(*command.split())
    assert node.redis.call("TTL", "b:new" if "new" in command else "b:k") == ttl


def test_a_garbage_collection_does_not_use_up_a_scripts_time() -> None:
    def pause(*_: object) -> None:
        if any(frame.f_code.co_name == "_on_call" for frame, _ in traceback.walk_stack(None)):
            paused.append(True)

    cluster = SmallCluster(1, defaults=BucketProperties(n=1, r=1, w=1, conflicts="none", strict=True))
    client = ClusterClient(cluster, server_of(cluster, 1))
    paused: list[bool] = []
    thresholds = gc.get_threshold()
    gc.callbacks.append(pause)
    gc.set_threshold(1, 1_000_000, 1_000_000)
    try:
        assert client.call("EVAL", "return redis.call('INCR', KEYS[1])", 1, "b:k") == 1
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(pause)
    assert not paused and gc.isenabled()


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("write", ["'HINCRBY', KEYS[1], 'n', 1", "'INCR', KEYS[1]", "'RPUSH', KEYS[1], 'e'"])
@pytest.mark.parametrize("prolongs", [False, True])
def test_a_key_never_expires_in_the_middle_of_a_script(write: str, prolongs: bool) -> None:
    """Whenever the key expires, each count follows the previous one or starts again, and the key has a lifetime."""
    cluster = SmallCluster(3, defaults=BucketProperties(conflicts="none", strict=True))
    client = ClusterClient(cluster, server_of(cluster, 1))
    renews = "n % 3 == 1" if prolongs else "n == 1"
    script = f"local n = redis.call({write}) if {renews} then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return n"
    for lifetime_ms in range(10, 30, 3):
        counts = [client.call("EVAL", script, 1, f"b:{lifetime_ms}", lifetime_ms) for _ in range(12)]
        assert all(after in (before + 1, 1) for before, after in pairwise(counts)), counts
        assert client.call("PTTL", f"b:{lifetime_ms}") != -1
