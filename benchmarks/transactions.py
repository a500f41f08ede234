"""Transactions on two keys, compared with single puts of a `conflicts=none` bucket.

    python benchmarks/transactions.py [--rounds 5] [--seconds 3]

Three nodes (rocksdb), and Redis clients that send one request at a time. The workloads take turns, so that a change in
the machine's speed affects all alike. Prints the median rate of each, and their ratios.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import hiredis
from local_nodes import Nodes, running, say

from quorate.cli.connections.link import Link
from quorate.client.wire.protocol import encode

CLIENTS = 16
KEYS_PER_CLIENT = 50

Request = Callable[[int, int], list[bytes]]
"""(client, turn) → its commands."""


def put(client: int, turn: int) -> list[bytes]:
    return [encode(b"SET", b"t:p%d-%d" % (client, turn % KEYS_PER_CLIENT), b"value")]


def transfer(source: bytes, target: bytes) -> list[bytes]:
    return [encode(b"MULTI"), encode(b"DECR", source), encode(b"INCR", target), encode(b"EXEC")]


def own_keys(client: int, turn: int) -> list[bytes]:
    return transfer(*(b"t:%b%d-%d" % (side, client, turn % KEYS_PER_CLIENT) for side in (b"a", b"b")))


def same_keys(client: int, turn: int) -> list[bytes]:
    return transfer(b"t:source", b"t:target")


WORKLOADS: dict[str, tuple[Request, int]] = {
    "puts": (put, CLIENTS),
    "uncontended transactions": (own_keys, CLIENTS),
    "one client on two keys": (same_keys, 1),
    "all clients on two keys": (same_keys, CLIENTS),
}


async def run_client(address: str, request: Request, client: int, ends_s: float) -> tuple[int, int]:
    """(successes, errors)"""
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    parser, turns, errors = hiredis.Reader(), 0, 0
    while time.monotonic() < ends_s:
        commands = request(client, turns)
        writer.write(b"".join(commands))
        for _ in commands:
            while (reply := parser.gets()) is False:
                if not (received := await reader.read(65_536)):
                    raise SystemExit(f"the node at {address} has closed the connection")
                parser.feed(received)
        turns += 1
        errors += isinstance(reply, hiredis.ReplyError)
    writer.close()
    return turns - errors, errors


async def measure(nodes: Nodes, request: Request, clients: int, seconds: float, first_node: int) -> tuple[float, int]:
    """(successes per second, errors)"""
    began_s = time.monotonic()
    addresses = [nodes.address(1 + (first_node + client) % 3) for client in range(clients)]
    counts = await asyncio.gather(
        *(run_client(one, request, at, began_s + seconds) for at, one in enumerate(addresses))
    )
    return sum(done for done, _ in counts) / (time.monotonic() - began_s), sum(errors for _, errors in counts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3, help="of each workload in each round")
    options = parser.parse_args()
    results: dict[str, list[tuple[float, int]]] = {name: [] for name in WORKLOADS}
    with tempfile.TemporaryDirectory() as folder, running(Path(folder) / "cluster", 3) as nodes:
        with Link(nodes.address()) as link:
            link.command("KV.BUCKET", "t", "conflicts=none")
        for turn in range(options.rounds):
            for name, (request, clients) in WORKLOADS.items():
                results[name].append(asyncio.run(measure(nodes, request, clients, options.seconds, turn)))
    rates = [statistics.median(rate for rate, _ in found) for found in results.values()]
    for (name, found), rate in zip(results.items(), rates, strict=True):
        say(f"{name}: {rate:.0f}/s, {sum(errors for _, errors in found)} errors")
    say(f"uncontended transactions / puts: {rates[1] / rates[0]:.2f}")
    say(f"all clients / one client: {rates[3] / rates[2]:.2f}")


if __name__ == "__main__":
    main()
