"""Write 1 GB, delete 90% of it, and watch an idle node give back the space.

    python benchmarks/deleted_space.py [--megabytes 1000] [--value-bytes 4000] [--nodes 1]

Real nodes (rocksdb) with a short `grace`, and values that do not compress. Takes about eight minutes, because no key is
removed in the first six. Exits with 1 unless node 1 uses at most twice its live data plus 64 MiB within ten minutes of
the last removal. Also prints the processor time for each key: of writing it, and of everything after its delete, less
what the idle nodes used before.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any

import uvloop
from local_nodes import Nodes, running, say
from removal_probe import GRACE_S, MIB, cluster_cpu_s, collected, disk_bytes

import quorate.aio

WORKERS = 64
IDLE_S = 20
POLL_S = 5
REMOVED_WITHIN_S = 1_800
FREED_WITHIN_S = 600


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1_000)
    parser.add_argument("--value-bytes", type=int, default=4_000)
    parser.add_argument("--nodes", type=int, default=1, choices=(1, 2, 3))
    options = parser.parse_args()
    count = options.megabytes * 1_000_000 // options.value_bytes
    doomed = [index for index in range(count) if index % 10]
    allowed_bytes = 2 * (count - len(doomed)) * options.value_bytes + 64 * MIB
    with (
        tempfile.TemporaryDirectory(prefix="quorate-removal-") as folder,
        running(Path(folder, "data"), options.nodes, grace_s=GRACE_S) as nodes,
    ):
        idle_share = cpu_of(nodes, lambda: time.sleep(IDLE_S)) / IDLE_S
        write_s = for_each(nodes, range(count), lambda bucket, key: bucket.put(key, os.urandom(options.value_bytes)))
        say(f"wrote {count:,} keys: {disk_bytes(nodes) / MIB:.0f} MiB, {1e6 * write_s / count:.1f} µs for each")
        for_each(nodes, doomed, lambda bucket, key: bucket.delete(key))
        say(f"deleted {len(doomed):,} keys: {disk_bytes(nodes) / MIB:.0f} MiB")
        began_s, began_cpu_s = time.monotonic(), cluster_cpu_s(nodes)
        removed = watch(nodes, began_s, REMOVED_WITHIN_S, lambda: collected(nodes) >= len(doomed))
        removal_s = cluster_cpu_s(nodes) - began_cpu_s - idle_share * (time.monotonic() - began_s)
        say(f"removal, with sweeps and compactions: {1e6 * removal_s / len(doomed):.1f} µs for each key")
        freed = removed and watch(nodes, began_s, FREED_WITHIN_S, lambda: disk_bytes(nodes) <= allowed_bytes)
        say(f"{disk_bytes(nodes) / MIB:.0f} MiB are used, and {allowed_bytes / MIB:.0f} MiB are allowed")
    return 0 if freed else 1


def cpu_of(nodes: Nodes, work: Callable[[], None]) -> float:
    before_s = cluster_cpu_s(nodes)
    work()
    return cluster_cpu_s(nodes) - before_s


def for_each(nodes: Nodes, indexes: Iterable[int], operation: Callable[[Any, str], Awaitable[object]]) -> float:
    """Returns the processor time of the nodes."""
    left = iter(indexes)

    async def work(bucket: Any) -> None:
        for index in left:
            await operation(bucket, f"{index:09d}")

    async def run() -> None:
        async with quorate.aio.connect(nodes.address(), timeout_ms=30_000) as client:
            await asyncio.gather(*(work(client.bucket("files")) for _ in range(WORKERS)))

    return cpu_of(nodes, lambda: uvloop.run(run()))


def watch(nodes: Nodes, began_s: float, within_s: float, is_done: Callable[[], bool]) -> bool:
    """Print each change until `is_done()`. False if that takes too long."""
    until_s, shown = time.monotonic() + within_s, ""
    while time.monotonic() < until_s:
        done = is_done()
        state = f"{collected(nodes):,} keys removed, {disk_bytes(nodes) / MIB:.0f} MiB"
        if state != shown:
            say(f"{time.monotonic() - began_s:5.0f} s: {(shown := state)}")
        if done:
            return True
        time.sleep(POLL_S)
    return False


if __name__ == "__main__":
    sys.exit(main())
