"""Puts and gets of large values, in a small store and in one that is ten times the size of the caches.

    python benchmarks/large_values.py [--value-bytes 100000] [--megabytes 20,400] [--seconds 15] [--concurrency 16]

Each size gets a new cluster of three nodes. Each node stores all keys, and its caches have a tenth of the largest size.
Keys are chosen uniformly, and values cannot be compressed. Beside rates and latencies, it shows what does not depend on
other work on the machine: the processor time of an operation in the nodes' event loops and in their other threads,
which flush and merge tables, and how many times each node writes a value to its files. Those need Linux.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path

import uvloop
from local_nodes import Nodes, cpu_s, say

import quorate.aio
from quorate.base.errors import QuorateError
from quorate.server.configuration import CACHE_BYTES_MIN

NODES = 3


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--value-bytes", type=int, default=100_000)
    parser.add_argument("--megabytes", default="20,400", help="the sizes of the stores")
    parser.add_argument("--seconds", type=float, default=15, help="of puts; gets take a fifth of that")
    parser.add_argument("--concurrency", type=int, default=16)
    options = parser.parse_args()
    sizes = [int(size) * 1_000_000 for size in options.megabytes.split(",")]
    cache_bytes = max(CACHE_BYTES_MIN, max(sizes) // 10)
    for size in sizes:
        say(f"{size / 1e6:.0f} MB of values with {options.value_bytes} bytes, {cache_bytes / 1e6:.0f} MB of caches")
        with (
            tempfile.TemporaryDirectory(prefix="quorate-large-") as folder,
            closing(Nodes(Path(folder) / "data", NODES, "rocksdb")) as nodes,
        ):
            configuration = Path(folder) / "quorate.toml"
            configuration.write_text(f"cache_bytes_max = {cache_bytes}\n")
            nodes.options = ["--config", str(configuration)]
            nodes.start()
            nodes.wait_connected()
            uvloop.run(measure(nodes, size // options.value_bytes, options))


async def measure(nodes: Nodes, keys: int, options: argparse.Namespace) -> None:
    value = os.urandom(options.value_bytes)
    async with quorate.aio.connect(nodes.address()) as db:
        bucket, unwritten = db.bucket("large"), iter(range(keys))

        async def fill() -> None:
            for number in unwritten:
                await bucket.put(b"key%d" % number, value)

        await asyncio.gather(*(fill() for _ in range(options.concurrency)))
        await phase("put", lambda: bucket.put(b"key%d" % random.randrange(keys), value), nodes, options, 1)
        await phase("get", lambda: bucket.get(b"key%d" % random.randrange(keys)), nodes, options, 1 / 5)
    stored = sum(file.stat().st_size for file in list(nodes.plan.path.rglob("*.sst")) if file.exists())
    say(f"  tables: {stored / NODES / keys / options.value_bytes:.1f} times the values")


async def phase(
    name: str, act: Callable[[], Awaitable[object]], nodes: Nodes, options: argparse.Namespace, share: float
) -> None:
    waits_ms: list[float] = []
    failed = 0
    before, began = used(nodes), time.monotonic()

    async def work() -> None:
        nonlocal failed
        while (sent := time.monotonic()) < began + share * options.seconds:
            try:
                await act()
            except QuorateError:
                failed += 1
            waits_ms.append(1000 * (time.monotonic() - sent))

    await asyncio.gather(*(work() for _ in range(options.concurrency)))
    done = len(waits_ms) - failed
    loops_s, all_s, written = ((now - then) / max(1, done) for now, then in zip(used(nodes), before, strict=True))
    others_s = max(0.0, all_s - loops_s)
    waits_ms.sort()
    say(
        f"  {name}: {done / (time.monotonic() - began):5.0f}/s, p99 {waits_ms[len(waits_ms) * 99 // 100]:.0f} ms, "
        f"longest {waits_ms[-1]:.0f} ms, {failed} failed; {1000 * loops_s:.2f} ms in loops, "
        f"{1000 * others_s:.2f} ms in other threads; written {written / NODES / options.value_bytes:.1f} times"
    )


def used(nodes: Nodes) -> tuple[float, float, float]:
    """Of all nodes: (processor seconds of the event loops, those of all threads, bytes written to files)."""
    pids = [nodes.pid(number) for number in range(1, NODES + 1)]
    loops_s = sum(int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) for pid in pids) / 1e9
    counters = [dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines()) for pid in pids]
    return loops_s, sum(map(cpu_s, pids)), sum(int(one["write_bytes"]) for one in counters)


if __name__ == "__main__":
    main()
