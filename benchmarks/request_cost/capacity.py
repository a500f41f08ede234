"""Measure the processor time of requests, and the disk space and memory of keys.

    python -m benchmarks.request_cost.capacity [--rounds 4] [--seconds 3] [--keys 150000]

Three nodes with n=3 serve Redis's SET and GET with values of 100 bytes, 64 requests in flight. Ordinary clients have
one request on each connection, and pipelining clients 16. Requests go to any node, as from clients that do not know the
ring. The cases take turns, so other load on the machine affects all of them alike. Processor time is that of all nodes,
without the load generator. Ordinary clients then send a half and a tenth of their peak rate, at random times.

Then one node with n=1 stores keys of 16 bytes with random values, which do not compress, and is stopped.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import statistics
import tempfile
import time
from itertools import cycle, islice
from pathlib import Path
from typing import Any

import uvloop

import quorate.aio
from benchmarks.shared.local_nodes import Nodes, cpu_s, running, say

IN_FLIGHT = 64
KEYS = 2_048
VALUE_BYTES = 100
LOADS = {"pipelined": (16, 0.0), "peak": (1, 0.0), "half": (1, 0.5), "tenth": (1, 0.1)}
"""The requests in flight on each connection, and the share of the peak rate to send (0 for no limit)."""
BUCKETS: dict[str, dict[str, Any]] = {"default": {}, "r=1": {"r": 1}, "conflicts=none": {"conflicts": "none"}}
CASES = (("SET", "default"), ("GET", "default"), ("GET", "r=1"), ("SET", "conflicts=none"), ("GET", "conflicts=none"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--keys", type=int, default=150_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="quorate-capacity-") as folder:
        with running(Path(folder) / "three", 3) as nodes:
            say(f"resident without data: {max(resident_mib(nodes, number) for number in (1, 2, 3)):.0f} MiB")
            uvloop.run(requests(nodes, options.rounds, options.seconds))
        for value_bytes in (100, 1_000):
            with running(Path(folder) / str(value_bytes), 1) as nodes:
                empty_mib = resident_mib(nodes, 1)
                uvloop.run(fill(nodes, options.keys, value_bytes))
                full_mib = resident_mib(nodes, 1)
                nodes.stop(1)
                stored = sum(file.stat().st_size for file in nodes.plan.path.rglob("*.sst"))
            say(
                f"{options.keys} values of {value_bytes} bytes: {stored / options.keys:.0f} bytes on disk and "
                f"{(full_mib - empty_mib) * 2**20 / options.keys:.0f} in memory per key; resident {full_mib:.0f} MiB"
            )


async def requests(nodes: Nodes, rounds: int, seconds: float) -> None:
    async with quorate.aio.connect(nodes.address(), timeout_ms=10_000) as db:
        for kind, settings in BUCKETS.items():
            bucket = db.bucket(bucket_name(kind))
            await bucket.configure(n=3, **settings)
            await asyncio.gather(*(bucket.put(str(key), os.urandom(VALUE_BYTES)) for key in range(KEYS)))
    found: dict[tuple[str, str, str], list[tuple[float, float, int]]] = {}
    for _ in range(rounds):
        for load, (depth, share) in LOADS.items():
            for command, kind in CASES:
                rate = share and share * found[command, kind, "peak"][-1][1]
                result = await measure(nodes, command, bucket_name(kind).encode(), depth, rate, seconds)
                found.setdefault((command, kind, load), []).append(result)
    for (command, kind, load), results in found.items():
        cpu_us, rates, errors = zip(*results, strict=True)
        say(
            f"{command} {kind:14} {load:9}: {statistics.median(rates):6.0f} per second, "
            f"{statistics.median(cpu_us):.0f} µs each ({min(cpu_us):.0f} to {max(cpu_us):.0f}), {sum(errors)} errors"
        )


def bucket_name(kind: str) -> str:
    return "capacity-" + kind.replace("=", "-")


async def measure(
    nodes: Nodes, command: str, bucket: bytes, depth: int, rate: float, seconds: float
) -> tuple[float, float, int]:
    """Return the processor time of all nodes per request in µs, the requests per second, and the errors."""
    until = time.monotonic() + seconds
    connections = IN_FLIGHT // depth
    value = [os.urandom(VALUE_BYTES)] if command == "SET" else []
    done = errors = 0

    async def client(number: int) -> None:
        nonlocal done, errors
        host, _, port = nodes.address(1 + number % 3).rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        # Each connection has its own keys, so writes do not compete.
        names = [b"%b:%d" % (bucket, key) for key in range(number, KEYS, connections)]
        commands = cycle([encoded(command.encode(), name, *value) for name in names])
        due = time.monotonic()
        while time.monotonic() < until:
            if rate:
                due += random.expovariate(rate / connections)
                await asyncio.sleep(min(due, until) - time.monotonic())
            writer.write(b"".join(islice(commands, depth)))
            for _ in range(depth):
                line = await reader.readuntil(b"\r\n")
                if line == b"$%d\r\n" % VALUE_BYTES:
                    await reader.readexactly(VALUE_BYTES + 2)
                elif line != b"+OK\r\n":
                    errors += 1
                    continue
                done += 1
        writer.close()

    before, began = used_s(nodes), time.monotonic()
    await asyncio.gather(*(client(number) for number in range(connections)))
    return (used_s(nodes) - before) / max(done, 1) * 1e6, done / (time.monotonic() - began), errors


def encoded(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


async def fill(nodes: Nodes, keys: int, value_bytes: int) -> None:
    async with quorate.aio.connect(nodes.address()) as db:
        bucket, left = db.bucket("capacity"), iter(range(keys))

        async def worker() -> None:
            for number in left:
                await bucket.put(b"key-%012d" % number, os.urandom(value_bytes))

        await asyncio.gather(*(worker() for _ in range(IN_FLIGHT)))


def used_s(nodes: Nodes) -> float:
    return sum(cpu_s(nodes.pid(member.number)) for member in nodes.members)


def resident_mib(nodes: Nodes, number: int) -> float:
    pages = int(Path(f"/proc/{nodes.pid(number)}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20


if __name__ == "__main__":
    main()
