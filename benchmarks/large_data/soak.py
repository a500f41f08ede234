"""Write new keys with short TTLs for half an hour, and check that keys, disk space and memory level off.

    python -m benchmarks.large_data.soak [--minutes 30] [--rate N] [--plot soak.svg] [--json soak.json]

Three real nodes (rocksdb) with a short `grace`. Each put writes a new key. Puts are sent on a fixed schedule, and
latency counts from the scheduled time. The other figures are those of node 1. No key is removed in the first six
minutes, so the figures need about fifteen minutes to level off. The plot needs matplotlib.

The default rate is half of the rate that saturates two cores once compactions and the removal of expired keys have
started. A short burst on an empty store is about eight times as fast, so it says little about the sustainable rate.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import importlib
import itertools
import json
import os
import tempfile
import time
from pathlib import Path
from typing import Any

import uvloop

import quorate.aio
from benchmarks.large_data.soak_probes import GRACE_S, MIB, cluster_cpu_s, disk_bytes, node_report, resident_bytes
from benchmarks.shared.local_nodes import Nodes, running_cluster, say
from quorate.base.errors import QuorateError

TIMER_RESOLUTION_S = 0.001
TIMEOUT_MS = 30_000
"""The time limit of a put. It is long, so that a slow put shows up as latency and not as a failure."""
IN_FLIGHT_MAX = 20_000
"""The limit on puts in flight. A put that would exceed it counts as failed."""
CURVE_TITLES = {"keys": "keys on disk", "disk_mib": "MiB on disk", "memory_mib": "MiB of memory", "p99_ms": "p99, ms"}

Sample = dict[str, float]


class Sessions:
    """Simulates new user sessions: each put writes a new key with a short TTL."""

    def __init__(self, bucket: Any, options: argparse.Namespace) -> None:
        self._bucket = bucket
        self._options = options
        self.written = self.failed = 0
        self.latencies_s: list[float] = []

    async def put(self, scheduled_s: float) -> None:
        try:
            await self._bucket.put(os.urandom(12).hex(), os.urandom(self._options.value_bytes), ttl=self._options.ttl)
        except QuorateError:
            self.failed += 1
            return
        self.written += 1
        self.latencies_s.append(time.monotonic() - scheduled_s)

    async def offer_load(self, rate_per_s: float, seconds: float) -> None:
        began_s = time.monotonic()
        running: set[asyncio.Task[None]] = set()
        for number in range(int(rate_per_s * seconds)):
            scheduled_s = began_s + number / rate_per_s
            if (early_s := scheduled_s - time.monotonic()) > 0:
                await asyncio.sleep(early_s + TIMER_RESOLUTION_S)  # Timers may fire up to a tick early.
            if len(running) >= IN_FLIGHT_MAX:
                self.failed += 1
                continue
            task = asyncio.create_task(self.put(scheduled_s))
            running.add(task)
            task.add_done_callback(running.discard)
        await asyncio.gather(*running)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=30, help="duration of the run")
    parser.add_argument("--rate", type=int, default=2_500, help="new keys a second")
    parser.add_argument("--nodes", type=int, default=3, choices=(1, 2, 3), help="size of the cluster")
    parser.add_argument("--ttl", type=int, default=10, help="TTL of each key, in seconds")
    parser.add_argument("--value-bytes", type=int, default=100, help="size of each value")
    parser.add_argument("--window", type=float, default=10, help="seconds between samples")
    parser.add_argument("--plot", type=Path, help="an SVG or PNG file")
    parser.add_argument("--json", type=Path, help="a file for the samples")
    options = parser.parse_args()
    figures = importlib.import_module("matplotlib.figure") if options.plot else None
    gc.disable()  # With many puts in flight, garbage collection would keep the generator from catching up.
    with (
        tempfile.TemporaryDirectory(prefix="quorate-removal-") as folder,
        running_cluster(Path(folder, "data"), options.nodes, grace_s=GRACE_S) as nodes,
    ):
        samples = uvloop.run(run_soak(nodes, options))
    if options.json:
        options.json.write_text(json.dumps(samples))
    summarise(samples)
    if figures is not None:
        plot(figures.Figure(figsize=(8, 8), layout="constrained"), samples, options.plot)


async def run_soak(nodes: Nodes, options: argparse.Namespace) -> list[Sample]:
    async with quorate.aio.connect(nodes.address(), timeout_ms=TIMEOUT_MS) as client:
        sessions = Sessions(client.bucket("sessions"), options)
        say(f"offering {options.rate:,} new keys a second for {options.minutes:g} minutes")
        load = asyncio.create_task(sessions.offer_load(options.rate, 60 * options.minutes))
        began_s, samples = time.monotonic(), []
        for window in itertools.count(1):
            await asyncio.wait([load], timeout=began_s + window * options.window - time.monotonic())
            if load.done():
                break
            latencies_s, sessions.latencies_s = sessions.latencies_s, []
            samples.append(
                await asyncio.to_thread(take_sample, nodes, sessions, latencies_s, time.monotonic() - began_s)
            )
            say("  ".join(f"{name} {value:.10g}" for name, value in samples[-1].items()))
        await load
    return samples


def take_sample(nodes: Nodes, sessions: Sessions, latencies_s: list[float], at_s: float) -> Sample:
    own = node_report(nodes)
    return {
        "at_s": round(at_s),
        "keys": sessions.written - own["counters"].get("records_collected", 0),
        "backlog": own["sweep"]["backlog"],
        "disk_mib": round(disk_bytes(nodes) / MIB),
        "memory_mib": round(resident_bytes(nodes) / MIB),
        "p99_ms": round(1000 * sorted(latencies_s)[int(0.99 * len(latencies_s))], 2) if latencies_s else float("inf"),
        "failed": sessions.failed,
        "cpu_s": round(cluster_cpu_s(nodes), 1),
    }


def summarise(samples: list[Sample]) -> None:
    """Print each metric's maximum in each third of the run. It has levelled off if the last two are about equal."""
    third = len(samples) // 3
    for name, title in CURVE_TITLES.items() if third else ():
        highest = [max(one[name] for one in samples[part * third : (part + 1) * third]) for part in range(3)]
        say(f"{title}, highest in each third of the run: {', '.join(f'{value:,.10g}' for value in highest)}")


def plot(figure: Any, samples: list[Sample], path: Path) -> None:
    minutes = [one["at_s"] / 60 for one in samples]
    for axes, (name, title) in zip(figure.subplots(len(CURVE_TITLES), sharex=True), CURVE_TITLES.items(), strict=True):
        axes.plot(minutes, [one[name] for one in samples])
        axes.set(ylabel=title, ylim=(0, None))
        axes.grid(color="#d8dee4", linewidth=0.6)
    figure.supxlabel("minutes")
    figure.savefig(path, dpi=120)


if __name__ == "__main__":
    main()
