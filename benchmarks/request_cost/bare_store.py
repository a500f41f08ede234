"""A minimal quorum store with a load generator: a lower bound on the cost of three replicas in Python on this machine.

    python -m benchmarks.request_cost.bare_store [--concurrency 64] [--seconds 10] [--value-bytes 1000] [--keys 20000]

Three nodes on loopback with n=3 and r=w=2. It uses Quorate's libraries and batches in the same way: RocksDB with an
unsynced log, and in each turn of the event loop one engine batch and one msgpack frame per peer. It has no conflict
detection, timeouts, repair, limits, encryption or error handling. `python_client.py` reports Quorate as a ratio to it.

Prints one JSON line per phase, with the fields of `quorate bench --json`. Changing what a request costs here changes
every published ratio.
"""

import argparse
import asyncio
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import uvloop
from rocksdict import Options, Rdict, WriteBatch

encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder().decode

HOST = "127.0.0.1"
N, QUORUM = 3, 2
GET, PUT = 0, 1
PEER_PORT_OFFSET = 100
CONNECT_ATTEMPTS = 600
NODE_LIFETIME_S = 600
"""A node ends after this long, even if the load generator was killed before it could stop it."""


class FramedProtocol(asyncio.Protocol):
    """Exchanges length-prefixed frames. All messages sent in one iteration of the event loop share one frame."""

    def __init__(self, on_message: Callable[[FramedProtocol, Any], None]) -> None:
        self.on_message = on_message
        self.partial_frame = b""
        self.unsent_messages: list[Any] = []

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        if self.partial_frame:
            data = self.partial_frame + data
        at, end = 0, len(data)
        while end - at >= 4:
            size = int.from_bytes(data[at : at + 4], "big")
            if end - at - 4 < size:
                break
            for message in decode(data[at + 4 : at + 4 + size]):
                self.on_message(self, message)
            at += 4 + size
        self.partial_frame = data[at:]

    def send(self, message: Any) -> None:
        self.unsent_messages.append(message)
        if len(self.unsent_messages) == 1:
            asyncio.get_running_loop().call_soon(self.flush)

    def flush(self) -> None:
        body, self.unsent_messages = encode(self.unsent_messages), []
        self.transport.write(len(body).to_bytes(4, "big") + body)


async def connect(factory: Callable[[], FramedProtocol], port: int) -> Any:
    """Connect as soon as the port is open, and return the protocol."""
    for _ in range(CONNECT_ATTEMPTS):
        try:
            return (await asyncio.get_running_loop().create_connection(factory, HOST, port))[1]
        except OSError:
            await asyncio.sleep(0.05)
    raise SystemExit(f"no node listens on port {port}")


class Operation:
    """A client's request at its coordinator."""

    __slots__ = ("acks", "client", "id", "kind", "values")


class Node:
    """A node, which acts as both coordinator and replica. Every node stores every key."""

    def __init__(self, index: int, port: int, folder: str) -> None:
        options = Options(raw_mode=True)
        options.create_if_missing(True)
        self.store = Rdict(folder, options)
        self.index, self.port = index, port
        self.peers: list[FramedProtocol] = []
        self.operations: dict[int, Operation] = {}
        self.commit_queue: list[tuple[bytes, bytes, Callable[[], None]]] = []
        self.next_id = 0

    async def serve(self) -> None:
        self.loop = asyncio.get_running_loop()
        peer_port = self.port + PEER_PORT_OFFSET
        await self.loop.create_server(lambda: FramedProtocol(self.on_peer), HOST, peer_port + self.index)
        for other in range(N):
            if other != self.index:
                self.peers.append(await connect(lambda: FramedProtocol(self.on_reply), peer_port + other))
        # Open the client port last, so that no request arrives before the peers are connected.
        await self.loop.create_server(lambda: FramedProtocol(self.on_client), HOST, self.port + self.index)
        await asyncio.sleep(NODE_LIFETIME_S)

    def commit(self, key: bytes, value: bytes, then: Callable[[], None]) -> None:
        self.commit_queue.append((key, value, then))
        if len(self.commit_queue) == 1:
            self.loop.call_soon(self.commit_all)

    def commit_all(self) -> None:
        queue, self.commit_queue = self.commit_queue, []
        batch = WriteBatch(raw_mode=True)
        for key, value, _ in queue:
            batch.put(key, value)
        self.store.write(batch)
        for _, _, then in queue:
            then()

    def on_client(self, client: FramedProtocol, message: Any) -> None:
        operation = Operation()
        operation.client, operation.values, operation.acks = client, [], 0
        operation.id, operation.kind, key = message[0], message[1], message[2]
        self.next_id = number = self.next_id + 1
        self.operations[number] = operation
        if operation.kind == PUT:
            old = self.store.get(key)
            clock = decode(old)[0] if old is not None else {}
            clock[self.index] = clock.get(self.index, 0) + 1
            value = encode((clock, time.time(), message[3]))
            self.commit(key, value, lambda: self.on_reply(None, (number, None)))
            for peer in self.peers:
                peer.send((number, PUT, key, value))
        else:
            for peer in self.peers:
                peer.send((number, GET, key, None))
            self.on_reply(None, (number, self.store.get(key)))

    def on_peer(self, peer: FramedProtocol, message: Any) -> None:
        number, kind, key, value = message
        old = self.store.get(key)
        if kind == GET:
            peer.send((number, old))
        else:
            if old is not None:
                decode(old)
            self.commit(key, value, lambda: peer.send((number, None)))

    def on_reply(self, _: FramedProtocol | None, message: Any) -> None:
        number, value = message
        operation = self.operations[number]
        operation.acks += 1
        operation.values.append(value)
        if operation.acks == QUORUM:
            newest = max((decode(v) for v in operation.values if v), key=lambda v: v[1], default=None)
            operation.client.send((operation.id, newest and newest[2]))
        if operation.acks == N:
            del self.operations[number]


class Client(FramedProtocol):
    """One connection to one node, shared by all requests."""

    def __init__(self) -> None:
        super().__init__(lambda _, message: self.futures_by_id.pop(message[0]).set_result(message[1]))
        self.futures_by_id: dict[int, asyncio.Future[Any]] = {}
        self.next_id = 0

    def call(self, *arguments: Any) -> asyncio.Future[Any]:
        self.next_id += 1
        self.futures_by_id[self.next_id] = future = asyncio.get_running_loop().create_future()
        self.send((self.next_id, *arguments))
        return future


async def run_load(options: argparse.Namespace) -> None:
    clients = [await connect(Client, options.port + index) for index in range(N)]
    for phase in ("put", "get"):
        latencies_s = sorted(await run_phase(phase, clients, options))
        result = {"phase": phase, "ops_per_s": round(len(latencies_s) / options.seconds)}
        for field, quantile in (("p50_ms", 0.5), ("p99_ms", 0.99), ("p999_ms", 0.999)):
            result[field] = round(latencies_s[int(len(latencies_s) * quantile)] * 1e3, 3)
        sys.stdout.write(json.dumps(result) + "\n")


async def run_phase(phase: str, clients: list[Client], options: argparse.Namespace) -> list[float]:
    """Keep `concurrency` requests in flight, and return their latencies in seconds."""
    value = os.urandom(options.value_bytes)
    keys = [b"user%012d" % number for number in range(options.keys)]
    latencies_s: list[float] = []
    stop = time.perf_counter() + options.seconds

    async def worker() -> None:
        while (begun := time.perf_counter()) < stop:
            key = random.choice(keys)
            client = clients[hash(key) % N]
            await (client.call(PUT, key, value) if phase == "put" else client.call(GET, key))
            latencies_s.append(time.perf_counter() - begun)

    await asyncio.wait_for(asyncio.gather(*(worker() for _ in range(options.concurrency))), options.seconds + 30)
    return latencies_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--concurrency", type=int, default=64, help="requests in flight")
    parser.add_argument("--seconds", type=float, default=10, help="duration of puts, and of gets")
    parser.add_argument("--value-bytes", type=int, default=1000, help="size of each value")
    parser.add_argument("--keys", type=int, default=20_000, help="number of keys")
    parser.add_argument("--port", type=int, default=7901, help="first of three client ports; peer ports are 100 higher")
    parser.add_argument("--node", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--folder", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.node is not None:
        uvloop.run(Node(options.node, options.port, options.folder).serve())
        return
    with tempfile.TemporaryDirectory(prefix="quorate-bare-") as folder:
        command = [sys.executable, __file__, "--port", str(options.port)]
        nodes = [
            subprocess.Popen([*command, "--node", str(index), "--folder", Path(folder) / str(index)])
            for index in range(N)
        ]
        try:
            uvloop.run(run_load(options))
        finally:
            for node in nodes:
                node.kill()
                node.wait()


if __name__ == "__main__":
    main()
