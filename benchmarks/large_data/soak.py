"""Run steady applications for an hour, and check that disk, memory, metadata and processor time level off.

    python -m benchmarks.large_data.soak [--workers N] [--rate N] [--history] [--peak] [--plot soak.png]
    python -m benchmarks.large_data.soak --cache siblings|lww|none [--value-bytes N]

Both start real nodes as `quorate up --as-redis` does, with a new cluster's defaults. The last host is killed after a
twentieth of the run, and stays down for a twelfth: five minutes of an hour. Errors are printed with each sample, and
the run goes on.

The first runs a cache, a rate limiter, sessions, a Celery queue, and tests that flush a database and create tables.
Each average may be at most 10% higher in the last quarter than in the third. Tombstones accumulate for the first 20
minutes, so much shorter runs fail. Leave the machine idle: on busy cores, the same work takes more processor time.

`--history` keeps a history in a folder, with a backup in each quarter and `--keep 2`. The shippers then count as
part of their nodes, and a dry run must restore the last second.

`--peak` needs Go. After a quarter of the run, clients that time out offer three times the capacity for half a minute,
as in `goodput.py`. They increment counters, which must be right afterwards.

The second writes 2 MB a second to a bucket of the given kind. Each node must stay below 1 GB.

The exit code is 1 if a requirement is missed.
"""

import argparse
import json
import math
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

from benchmarks.large_data import soak_workloads as applications
from benchmarks.large_data.soak_events import Events
from benchmarks.large_data.soak_probes import measure_node
from benchmarks.large_data.soak_report import NODE_CURVES, Sample, judge, plot
from benchmarks.large_data.soak_workloads import Workload
from benchmarks.shared.local_nodes import QUORATE_COMMAND, Nodes, running_cluster, say

RATE_DEFAULT = 50
CACHE_BYTES_PER_S = 2_000_000
PIPELINES_PER_S = 2


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=60, help="duration of the run")
    parser.add_argument("--rate", type=float, help=f"operations a second (default: {RATE_DEFAULT}, or 2 MB of cache)")
    parser.add_argument("--cache", choices=("siblings", "lww", "none"), help="run only a cache, in this kind of bucket")
    parser.add_argument("--nodes", type=int, default=3, choices=(1, 2, 3), help="number of hosts; 3 has the outage")
    parser.add_argument("--workers", type=int, default=1, help="workers of each host")
    parser.add_argument("--history", action="store_true", help="keep a history, and take four more backups")
    parser.add_argument("--peak", action="store_true", help="overload the nodes once")
    parser.add_argument("--ttl", type=int, default=60, help="TTL of each cached value, in seconds")
    parser.add_argument("--value-bytes", type=int, default=2_000, help="size of each cached value")
    parser.add_argument("--window", type=float, default=10, help="seconds between samples")
    parser.add_argument("--data", type=Path, help="a new directory, in which the nodes' data and logs are kept")
    parser.add_argument("--plot", type=Path, help="an SVG or PNG file; needs matplotlib")
    parser.add_argument("--json", type=Path, help="a file that gets a line for each sample during the run")
    parser.add_argument("--judge", type=Path, help="judge and plot the samples in this file, and run nothing")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    if options.judge:
        samples, have_events_succeeded = list(map(json.loads, options.judge.read_text().splitlines())), True
    else:
        samples, have_events_succeeded = run_soak(options)
    errors: Counter[str] = sum((Counter(one["errors"]) for one in samples), Counter())
    say(f"{errors.total():,} errors")
    for text, count in errors.most_common(10):
        say(f"{count:8,} {text}")
    has_passed = judge(samples)
    if options.plot and samples:
        plot(samples, options.plot)
    sys.exit(0 if has_passed and have_events_succeeded else 1)


def run_soak(options: argparse.Namespace) -> tuple[list[Sample], bool]:
    """Return the samples, and whether the run has ended with all of its events successful."""
    samples = []
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-soak-")))
        lines = stack.enter_context((options.json or folder / "samples.jsonl").open("w", buffering=1))
        data = options.data or folder / "data"
        nodes = stack.enter_context(running_cluster(data, options.nodes, as_redis=True, workers=options.workers))
        workloads = prepare_cache(nodes, options) if options.cache else prepare_applications(nodes, options, stack)
        windows = round(60 * options.minutes / options.window)
        events = Events(nodes, windows, folder, stack.enter_context(ThreadPoolExecutor()))
        events.add_outage([member.number for member in nodes.members[2 * options.workers :]])
        if options.history:
            events.add_history()
        if options.peak:
            events.add_peak()
        for workload in workloads:
            workload.start()
            stack.callback(workload.join, applications.TIMEOUT_S)
        for workload in workloads:
            stack.callback(workload.stopping.set)
        for window, sample in enumerate(take_samples(nodes, workloads, windows, options.window), 1):
            samples.append(sample)
            lines.write(json.dumps(sample) + "\n")
            say(describe(sample))
            events.begin_due(window)
        return samples, events.have_succeeded()
    return samples, False


def cache_workload(address: str, rate_per_s: float, options: argparse.Namespace) -> Workload:
    keys = math.ceil(rate_per_s / PIPELINES_PER_S)
    step = applications.cache(address, keys, options.value_bytes, options.ttl)
    return Workload("cache", step, rate_per_s / keys, keys)


def prepare_cache(nodes: Nodes, options: argparse.Namespace) -> list[Workload]:
    if options.cache != "none":
        words = ["bucket", "set", "cache", f"conflicts={options.cache}", "--node", nodes.address()]
        subprocess.run([*QUORATE_COMMAND, *words], check=True)
    return [cache_workload(nodes.address(), options.rate or CACHE_BYTES_PER_S / options.value_bytes, options)]


def prepare_applications(nodes: Nodes, options: argparse.Namespace, stack: ExitStack) -> list[Workload]:
    rate_per_s = options.rate or RATE_DEFAULT
    first = nodes.address()
    second = nodes.address(min(2, options.nodes) * options.workers)
    worker = applications.CeleryWorker(second)
    stack.callback(worker.stop)
    return [
        cache_workload(first, 0.85 * rate_per_s, options),
        Workload("limiter", applications.rate_limiter(second), 0.07 * rate_per_s),
        Workload("sessions", applications.sessions(first), 0.065 * rate_per_s),
        Workload("celery", applications.celery_jobs(first, worker), 0.01 * rate_per_s),
        Workload("flushes", applications.flushing_tests(second), 0.004 * rate_per_s),
        Workload("tables", applications.table_tests(nodes.members[0].http_address), 0.001 * rate_per_s),
    ]


def take_samples(nodes: Nodes, workloads: list[Workload], windows: int, window_s: float) -> Iterator[Sample]:
    """Yield a sample after each window."""
    sampler = Sampler(nodes, workloads, window_s)
    sampler.take(0)
    began_s = time.monotonic()
    for window in range(1, windows + 1):
        time.sleep(max(0, began_s + window * window_s - time.monotonic()))
        yield sampler.take(time.monotonic() - began_s)


class Sampler:
    """Turns the totals of nodes and workloads into figures for one window."""

    def __init__(self, nodes: Nodes, workloads: list[Workload], window_s: float) -> None:
        self._nodes = nodes
        self._workloads = workloads
        self._window_s = window_s
        self._totals: dict[str, float] = {}

    def _growth(self, name: str, total: float) -> float:
        before = self._totals.get(name, 0)
        self._totals[name] = total
        return total - before if total >= before else total  # A restarted node counts from zero.

    def take(self, at_s: float) -> Sample:
        nodes = {member.name: measure_node(self._nodes, member.number) for member in self._nodes.members}
        errors = {f"{one.name}: {text}": count for one in self._workloads for text, count in dict(one.errors).items()}
        p99_ms = {}
        for one in self._workloads:
            latencies_s = sorted(one.latencies_s)
            del one.latencies_s[: len(latencies_s)]
            p99_ms[one.name] = round(1000 * latencies_s[int(0.99 * len(latencies_s))], 1) if latencies_s else None
        return {
            "at_s": round(at_s),
            "nodes": nodes,
            "cpu_s": round(sum(self._growth(name, node["cpu_s"] if node else 0) for name, node in nodes.items()), 2),
            "client_cpu_s": round(self._growth("clients", time.process_time()), 3),
            "load": round(os.getloadavg()[0], 1),
            "offered": {one.name: one.rate_per_s * self._window_s for one in self._workloads},
            "done": {one.name: self._growth(one.name, one.done) for one in self._workloads},
            "errors": {text: new for text, count in errors.items() if (new := self._growth(text, count))},
            "p99_ms": p99_ms,
        }


def describe(sample: Sample) -> str:
    figures = {name: sample[name] for name in ("at_s", "cpu_s", "client_cpu_s", "load")}
    for name in NODE_CURVES:
        figures[name] = "/".join(f"{node[name]:.1f}" if node else "down" for node in sample["nodes"].values())
    for name in ("done", "errors"):
        figures[name] = sum(sample[name].values())
    down = ", ".join(name for name, node in sample["nodes"].items() if not node) or "no node"
    errors = [f"error by {sample['at_s']} s, {down} down, {count}x {text}" for text, count in sample["errors"].items()]
    return "\n".join(["  ".join(f"{name} {value}" for name, value in figures.items()), *errors])


if __name__ == "__main__":
    main()
