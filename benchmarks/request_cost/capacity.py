"""Measure the tables behind docs/operate/capacity.md, and check that page's formula for processor time.

    python -m benchmarks.request_cost.capacity [--rounds 3] [--seconds 1] [--keys 50000]

Three nodes serve Redis's SET and GET on 64 connections, each with one request at a time. Requests go to any node, as
from clients that do not know the ring. Below the peak, they are sent at random times. Processor time is that of all
nodes, without the load generator. The cases take turns, and the tables have the medians of the rounds.

1. *Cores at each rate*, for only SETs and only GETs of 100 bytes. Values of 10,000 bytes give the cost of a megabyte.
2. *The check.* The formula predicts loads that are not in that table: mixes of SETs and GETs, of 100 to 1,000
   bytes, at a tenth and at half of their peak rate. The exit code is 1 if a prediction is off by more than 30%.
3. *Disk and memory.* One node stores keys of 16 bytes with random values, which do not compress.
"""

import argparse
import asyncio
import os
import random
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import hiredis
import uvloop

import quorate.aio
from benchmarks.shared.local_nodes import Nodes, cpu_s, running_cluster, say, say_table

CONNECTIONS = 64
KEYS = 2_048
RATES = (100, 300, 1_000, 3_000, 10_000)
SMALL_BYTES, MEDIUM_BYTES, LARGE_BYTES = 100, 1_000, 10_000
LARGE_VALUE_RATE = 1_000
"""The request rate for comparing the cost of large and small values."""
SETTLE_S = 0.15
"""A pause before each measurement, in which the nodes finish the previous one and accept the new connections."""
MIX_FACTOR = 1.15
"""A mix of SETs and GETs costs this many times the average of pure SETs and pure GETs. Measured with half of each."""
PREDICTION_ERROR_MAX = 0.3
BUCKETS: dict[str, dict[str, Any]] = {"default": {}, "conflicts=none": {"conflicts": "none"}}
SHARES_OF_PEAK = {"a tenth": 0.1, "half": 0.5}


class Workload(NamedTuple):
    bucket: str
    writes: float
    """The share of SETs. The other requests are GETs."""
    value_bytes: int = SMALL_BYTES

    @property
    def bucket_name(self) -> str:
        return f"{self.bucket.replace('=', '-')}-{self.value_bytes}"


class Point(NamedTuple):
    """The requests a second that were served, and the cores that the nodes used for them."""

    rate: float
    cores: float


Points = dict[tuple[Workload, int | str], Point]
"""Results by workload and load. A load is a rate, "peak", "paired", or a key of `SHARES_OF_PEAK`."""
PURE_WORKLOADS = [Workload(bucket, writes) for bucket in BUCKETS for writes in (1, 0)]
MIXED_WORKLOADS = [
    Workload(bucket, *mix) for bucket in BUCKETS for mix in ((0.5, SMALL_BYTES), (0.5, MEDIUM_BYTES), (0.25, 300))
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="turns of each case")
    parser.add_argument("--seconds", type=float, default=1, help="duration of a turn")
    parser.add_argument("--keys", type=int, default=50_000, help="keys for disk and memory; 0 skips that part")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="quorate-capacity-") as folder:
        with running_cluster(Path(folder) / "three", 3) as nodes:
            say(f"An empty node uses {resident_mib(nodes):.0f} MiB of memory.")
            points = uvloop.run(measure_all(nodes, options.rounds, options.seconds))
        report_cores(points)
        worst_error = check_formula(points)
        for value_bytes in (SMALL_BYTES, MEDIUM_BYTES) if options.keys else ():
            report_key_size(Path(folder) / str(value_bytes), options.keys, value_bytes)
    if worst_error > PREDICTION_ERROR_MAX:
        raise SystemExit(f"A prediction is off by {worst_error:.0%}, and the limit is {PREDICTION_ERROR_MAX:.0%}.")


# --- the formula ---


def predict_cores(points: Points, mix: Workload, rate: float) -> float:
    """Predict the cores that `mix` needs at `rate`, as the weighted average of a pure SET and a pure GET load.

    Each of the two is interpolated from the table at the total rate, and the cost of the transferred bytes is added.
    """
    megabytes = rate * mix.value_bytes / 1e6
    columns = {Workload(mix.bucket, 1): mix.writes, Workload(mix.bucket, 0): 1 - mix.writes}
    return MIX_FACTOR * sum(
        share * (interpolate(curve_of(points, column), rate) + megabytes * cores_per_megabyte(points, column))
        for column, share in columns.items()
    )


def curve_of(points: Points, column: Workload) -> list[Point]:
    """Return the cores that one workload uses at each measured rate below its peak, and at the peak."""
    peak = points[column, "peak"]
    return [*(Point(rate, points[column, rate].cores) for rate in RATES if rate < peak.rate), peak]


def interpolate(curve: list[Point], rate: float) -> float:
    for low, high in pairwise(curve):
        if rate <= high.rate:
            return low.cores + (high.cores - low.cores) * (rate - low.rate) / (high.rate - low.rate)
    return curve[-1].cores


def cores_per_megabyte(points: Points, column: Workload) -> float:
    extra_cores = points[column._replace(value_bytes=LARGE_BYTES), "paired"].cores - points[column, "paired"].cores
    return max(0, extra_cores) / (LARGE_VALUE_RATE * (LARGE_BYTES - SMALL_BYTES) / 1e6)


def report_cores(points: Points) -> None:
    curves = [dict(curve_of(points, column)) for column in PURE_WORKLOADS]
    rows = [[f"{rate:,}", *(f"{curve[rate]:.2f}" if rate in curve else "" for curve in curves)] for rate in RATES]
    peaks = [points[column, "peak"] for column in PURE_WORKLOADS]
    rows.append(["the peak", *(f"{peak.cores:.2f} at {round(peak.rate, -2):,.0f}" for peak in peaks)])
    rows.append(["for each MB a second, add", *(f"{cores_per_megabyte(points, one):.3f}" for one in PURE_WORKLOADS)])
    say_table(["requests a second", "`SET`", "`GET`", "`SET`, `conflicts=none`", "`GET`, `conflicts=none`"], rows)


def check_formula(points: Points) -> float:
    """Print the predictions beside the measurements, and return the largest relative error."""
    rows, errors = [], []
    for mix in MIXED_WORKLOADS:
        for load in SHARES_OF_PEAK:
            rate, cores = points[mix, load]
            predicted = predict_cores(points, mix, rate)
            errors.append(predicted / cores - 1)
            figures = [f"{rate:,.0f}", f"{cores:.2f}", f"{predicted:.2f}", f"{errors[-1]:+.0%}"]
            name = f"{mix.writes:.0%} SETs, {mix.value_bytes:,} bytes"
            rows.append([mix.bucket, name, f"{load} of {points[mix, 'peak'].rate:,.0f}", *figures])
    say_table(["bucket", "mix", "load", "requests a second", "cores", "predicted", "error"], rows)
    return max(map(abs, errors))


# --- processor time ---


async def measure_all(nodes: Nodes, rounds: int, seconds: float) -> Points:
    turns: dict[tuple[Workload, int | str], list[Point]] = defaultdict(list)

    async def take_turn(workload: Workload, load: int | str, rate: float) -> float:
        turns[workload, load].append(point := await measure(nodes, workload, rate, seconds))
        return point.rate

    for mix in MIXED_WORKLOADS:
        await write_keys(nodes, mix, KEYS)
    for _ in range(rounds):
        for rate in RATES:
            for column in PURE_WORKLOADS:
                await take_turn(column, rate, rate)
        for column in PURE_WORKLOADS:
            await take_turn(column, "peak", 0)
        for mix in MIXED_WORKLOADS:
            peak_rate = await take_turn(mix, "peak", 0)
            for load, share in reversed(SHARES_OF_PEAK.items()):
                await take_turn(mix, load, share * peak_rate)
    # Measure large values last, and their gets before their puts, because the compactions that large puts cause would
    # disturb later measurements.
    for bucket in BUCKETS:
        await write_keys(nodes, Workload(bucket, 1, LARGE_BYTES), KEYS)
    for column in sorted(PURE_WORKLOADS * rounds, key=lambda one: one.writes):
        # Measure small values again: within minutes, the machine's speed can change by more than large ones cost.
        for workload in (column, column._replace(value_bytes=LARGE_BYTES)):
            await take_turn(workload, "paired", LARGE_VALUE_RATE)
    return {case: Point(*map(statistics.median, zip(*found, strict=True))) for case, found in turns.items()}


async def measure(nodes: Nodes, workload: Workload, rate: float, seconds: float) -> Point:
    """Send `rate` requests a second. A rate of 0 sends as many as possible."""
    value, done = os.urandom(workload.value_bytes), 0

    async def client(number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal done
        # Each connection has its own keys, so writes do not compete.
        keys = [workload.bucket_name.encode() + b":" + key_name(one) for one in range(number, KEYS, CONNECTIONS)]
        replies, due_s = hiredis.Reader(), began_s
        while time.monotonic() < ends_s:
            if rate:
                due_s += random.expovariate(rate / CONNECTIONS)
                if due_s > ends_s:
                    break
                await asyncio.sleep(due_s - time.monotonic())
            key = keys[done % len(keys)]
            writer.write(
                hiredis.pack_command((b"SET", key, value) if random.random() < workload.writes else (b"GET", key))
            )
            while (reply := replies.gets()) is False:
                replies.feed(await reader.read(1 << 16) or sys.exit("a node has closed a connection"))
            if not isinstance(reply, bytes):
                raise SystemExit(f"a request for {key!r} failed: {reply}")
            done += 1

    streams = [await asyncio.open_connection(*nodes.address(1 + one % 3).split(":")) for one in range(CONNECTIONS)]
    await asyncio.sleep(SETTLE_S)
    before_s, began_s = nodes_cpu_s(nodes), time.monotonic()
    ends_s = began_s + seconds
    await asyncio.gather(asyncio.sleep(seconds), *(client(number, *pair) for number, pair in enumerate(streams)))
    cpu, elapsed_s = nodes_cpu_s(nodes) - before_s, time.monotonic() - began_s
    for _, writer in streams:
        writer.close()
    return Point(done / elapsed_s, cpu / elapsed_s)


def key_name(number: int) -> bytes:
    return b"key-%012d" % number


async def write_keys(nodes: Nodes, workload: Workload, keys: int) -> None:
    async with quorate.aio.connect(nodes.address(), timeout_ms=10_000) as db:
        bucket, left = db.bucket(workload.bucket_name), iter(range(keys))
        if settings := BUCKETS[workload.bucket]:
            await bucket.configure(**settings)

        async def worker() -> None:
            for number in left:
                await bucket.put(key_name(number), os.urandom(workload.value_bytes))

        await asyncio.gather(*(worker() for _ in range(CONNECTIONS)))


def nodes_cpu_s(nodes: Nodes) -> float:
    return sum(cpu_s(nodes.pid(member.number)) for member in nodes.members)


# --- disk and memory ---


def report_key_size(path: Path, keys: int, value_bytes: int) -> None:
    with running_cluster(path, 1) as nodes:
        empty_mib = resident_mib(nodes)
        uvloop.run(write_keys(nodes, Workload("default", 1, value_bytes), keys))
        memory_bytes = (resident_mib(nodes) - empty_mib) * 2**20 / keys
        nodes.node(1).terminate()
        disk_bytes = sum(file.stat().st_size for file in path.rglob("*.sst")) / keys
    say(f"A value of {value_bytes:,} bytes takes {disk_bytes:,.0f} bytes of disk and {memory_bytes:,.0f} of memory.")


def resident_mib(nodes: Nodes) -> float:
    pages = int(Path(f"/proc/{nodes.pid(1)}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20


if __name__ == "__main__":
    main()
