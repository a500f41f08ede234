"""Measure what a SET of a large value costs, against the number of clients that write at the same time. Linux only.

    python -m benchmarks.request_cost.many_writers [--writers 3,60] [--megabytes 3] [--sets 180] [--rounds 3]

Each client waits for its reply, and overwrites one of 60 keys in a default bucket of three nodes. The cost is the
processor time of all nodes for each acknowledged SET. The numbers of writers take turns, and the best round counts.
"""

import argparse
import os
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis

from benchmarks.request_cost.value_sizes import usage
from benchmarks.shared.local_nodes import Nodes, running_cluster, say, say_table

KEYS = 60
SETTLE_S = 1.0
"""The third replicas and RocksDB's flushes finish within this time."""


def measure(nodes: Nodes, writers: int, value: bytes, sets: int) -> tuple[float, int]:
    """Return the processor time of a SET in milliseconds, and how many were refused."""

    def write(writer: int) -> int:
        address = nodes.members[writer % len(nodes.members)].client_address
        refused = 0
        with redis.Redis.from_url(f"redis://{address}", protocol=2, socket_timeout=120, retry=None) as client:
            for number in range(writer, sets, writers):
                try:
                    client.set(f"large:{number % KEYS}", value)
                except redis.ResponseError:
                    refused += 1
        return refused

    before_ms = usage(nodes)[0]
    with ThreadPoolExecutor(writers) as pool:
        refused = sum(pool.map(write, range(writers)))
    time.sleep(SETTLE_S)
    return (usage(nodes)[0] - before_ms) / max(1, sets - refused), refused


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--writers", default="3,60")
    parser.add_argument("--megabytes", type=float, default=3)
    parser.add_argument("--sets", type=int, default=180, help="in each round")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    value = os.urandom(round(options.megabytes * 1e6))
    costs_ms: dict[int, list[float]] = {int(writers): [] for writers in options.writers.split(",")}
    with tempfile.TemporaryDirectory() as folder, running_cluster(Path(folder) / "data", 3) as nodes:
        measure(nodes, 3, value, KEYS)  # From now on, each SET replaces a value.
        for _ in range(options.rounds):
            for writers, rounds in costs_ms.items():
                cost_ms, refused = measure(nodes, writers, value, options.sets)
                rounds.append(cost_ms)
                say(f"{writers} writers: {cost_ms:.1f} ms for each SET, {refused} refused")
    first_ms = min(next(iter(costs_ms.values())))
    rows = [[str(writers), f"{min(ms):.1f}", f"{min(ms) / first_ms:.2f}"] for writers, ms in costs_ms.items()]
    say_table(["writers", "processor time, ms", "ratio"], rows)


if __name__ == "__main__":
    main()
