"""Compare the peak throughput of Quorate, Redis Cluster, Cassandra and etcd, with three syncing nodes each.

    python -m benchmarks.other_stores.throughput [--rounds 3] [--seconds 3] [--concurrency 64 1] [--value-bytes 1000]

The first run installs the other stores in ~/.cache/quorate-peers. It needs Go 1.27 and micromamba, and for
Cassandra Maven.

All clusters start first, one after the other, and stay up. Cassandra is warmed up until its rate stops rising. Each
store then runs with each node pinned to one core if that makes its puts faster. In each round, one load generator
(`generator/load.go`) sends puts and then gets to each store, while the others are idle. Before each phase, the script
waits until no store works in the background. The table has the medians of the rounds.
"""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.other_stores.stores import (
    INSTALL_FOLDER,
    Cluster,
    Command,
    install,
    start_cassandra,
    start_etcd,
    start_quorate,
    start_redis,
)
from benchmarks.shared.local_nodes import cpu_s, say, say_table
from quorate._compiled import COMPILED

Result = dict[str, Any]
ResultsByPhase = dict[tuple[str, int], dict[str, list[Result]]]
"""Results by phase, requests in flight, and contender."""

START_FUNCTIONS_BY_STORE: Final[dict[str, Callable[..., Cluster]]] = {
    "quorate": start_quorate,
    "quorate-consensus": partial(start_quorate, conflicts="none"),
    "redis": start_redis,
    "cassandra": start_cassandra,
    "etcd": start_etcd,
}


class Contender(NamedTuple):
    """One row of the table: a store, and how it is used."""

    title: str
    store: str
    client: str = ""
    """The load generator's name for the client, if it differs from `store`."""
    prefix: str = "bench:"
    phases: tuple[str, ...] = ("put", "get")


CONTENDERS: Final = (
    Contender("Quorate", "quorate"),
    Contender("Quorate, `--conflicts none`", "quorate-consensus"),
    Contender("Quorate, one bucket with `conflicts=none`", "quorate", prefix="consistent:"),
    Contender("Quorate, no pipelining", "quorate", "quorate-unpipelined", phases=("put",)),
    Contender(
        "Quorate, no pipelining, `--conflicts none`", "quorate-consensus", "quorate-unpipelined", phases=("put",)
    ),
    Contender("Quorate, `durability=os`", "quorate", prefix="unsynced:", phases=("put",)),
    Contender("Redis Cluster", "redis"),
    Contender("Redis Cluster, `WAIT 1`", "redis", client="redis-wait", phases=("put",)),
    Contender("Cassandra", "cassandra"),
    Contender("etcd", "etcd"),
)
IDLE_CORES_MAX: Final = 0.2
IDLE_WAIT_S: Final = 5
WINDOW_S: Final = 15
WARM_UP_WINDOWS: Final = 8
"""On slow cores, Cassandra gains so slowly that noise hides the gain of fewer windows."""
WARM_UP_GAIN_MIN: Final = 1.05
"""Warm-up ends when the rate grows by less than this factor. The rate is the median of `WARM_UP_WINDOWS` windows."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--stores", default=",".join(START_FUNCTIONS_BY_STORE), help="which stores, separated by commas"
    )
    parser.add_argument("--rounds", type=int, default=3, help="turns of each store")
    parser.add_argument("--seconds", type=float, default=3, help="duration of puts, and of gets, in a turn")
    parser.add_argument("--concurrency", type=int, nargs="+", default=[64, 1], help="requests in flight")
    parser.add_argument("--value-bytes", type=int, default=1_000, help="size of each value")
    parser.add_argument("--keys", type=int, default=20_000, help="number of keys")
    parser.add_argument(
        "--java-warm-up", type=float, default=900, help="the most seconds of puts, and of gets; 0 skips it"
    )
    parser.add_argument("--install", action="store_true", help="only install the other stores")
    options = parser.parse_args()
    stores = options.stores.split(",")
    install(stores)
    if options.install:
        return
    if not COMPILED:
        say("Quorate runs as plain Python, which is slower. Run `make compile` first to measure it as it is installed.")
    with tempfile.TemporaryDirectory(prefix="quorate-peers-") as folder, ExitStack() as stack:
        clusters = {store: start(store, Path(folder), stack) for store in stores}
        found = measure([each for each in CONTENDERS if each.store in stores], clusters, options)
        for concurrency in options.concurrency:
            for phase in ("put", "get"):
                report(f"{phase}, {concurrency} in flight", found[phase, concurrency])
        for store, cluster in clusters.items():
            say(f"{store}: {sum(map(memory_mib, cluster.pids)):.0f} MiB of memory in all {len(cluster.pids)} processes")


def start(store: str, folder: Path, stack: ExitStack, nodes: int = 3, *, is_synced: bool = True) -> Cluster:
    """Start a cluster on empty directories, and wait until it has stored a value."""
    began = time.monotonic()
    cluster = START_FUNCTIONS_BY_STORE[store](folder / store, stack, nodes, is_synced=is_synced)
    load(Contender(store, store), cluster, "fill", keys=1)
    say(f"{store}: started in {time.monotonic() - began:.1f} s")
    return cluster


def measure(contenders: list[Contender], clusters: dict[str, Cluster], options: argparse.Namespace) -> ResultsByPhase:
    sizes = {"keys": options.keys, "value_bytes": options.value_bytes}
    for each in contenders:
        load(each, clusters[each.store], "fill", **sizes)
        needs_warm_up = each.store == "cassandra" and options.java_warm_up > 0
        if needs_warm_up and not warm_up(each, clusters[each.store], options.java_warm_up, sizes):
            say(f"{each.title} is still getting faster. Raise --java-warm-up.")
    for store, cluster in clusters.items():
        wait_until_idle(clusters)
        pin_if_faster(next(each for each in contenders if each.store == store), cluster, options.seconds, sizes)
    found: ResultsByPhase = defaultdict(lambda: defaultdict(list))
    for number in range(1, options.rounds + 1):
        for concurrency in options.concurrency:
            for each in contenders:
                for phase in each.phases:
                    wait_until_idle(clusters)
                    cluster = clusters[each.store]
                    result = load(each, cluster, phase, seconds=options.seconds, concurrency=concurrency, **sizes)
                    say(f"round {number}  {each.title:28} {concurrency:3} in flight  {json.dumps(result)}")
                    found[phase, concurrency][each.title].append(result)
    return found


def warm_up(contender: Contender, cluster: Cluster, seconds_max: float, sizes: dict[str, int]) -> bool:
    """Send puts and gets in turn, which gives Java's JIT compiler time to work. True if both rates stopped rising."""
    rates: dict[str, list[float]] = {phase: [] for phase in contender.phases}
    for _ in range(int(seconds_max / WINDOW_S)):
        for phase, found in rates.items():
            found.append(load(contender, cluster, phase, seconds=WINDOW_S, **sizes)["ops_per_s"])
            say(f"{contender.title} warms up: {found[-1]:,.0f} {phase}s a second")
        if all(map(has_levelled_off, rates.values())):
            return True
    return False


def has_levelled_off(rates: list[float]) -> bool:
    if len(rates) < 3 * WARM_UP_WINDOWS:
        return False
    before, last = rates[-2 * WARM_UP_WINDOWS : -WARM_UP_WINDOWS], rates[-WARM_UP_WINDOWS:]
    return statistics.median(last) < WARM_UP_GAIN_MIN * statistics.median(before)


def pin_if_faster(contender: Contender, cluster: Cluster, seconds: float, sizes: dict[str, int]) -> None:
    rates = {True: 0.0, False: 0.0}
    for pinned in (True, False, False, True):
        pin_to_cores(cluster, pinned)
        rates[pinned] += load(contender, cluster, "put", seconds=seconds, **sizes)["ops_per_s"]
    pin_to_cores(cluster, rates[True] > rates[False])
    say(f"{contender.title}: pinned nodes reach {rates[True] / rates[False]:.2f} of the puts of others")


def pin_to_cores(cluster: Cluster, pinned: bool) -> None:
    """If `pinned`, pin each node to one core, chosen round-robin. Otherwise let every node use all cores."""
    cores = sorted(os.sched_getaffinity(0))
    for number, pid in enumerate(cluster.pids):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), [cores[number % len(cores)]] if pinned else cores)


def load(contender: Contender, cluster: Cluster, phase: str, **options: float) -> Result:
    """Run the load generator. Return its figures, and the processor time of all nodes for one operation."""
    command: Command = [INSTALL_FOLDER / "load", "-store", contender.client or contender.store, "-phase", phase]
    command += ["-addresses", ",".join(cluster.addresses), "-prefix", contender.prefix]
    command += [f"-{name.replace('_', '-')}={value}" for name, value in options.items()]
    before, result = 0.0, {}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        for line in process.stdout:
            used = sum(map(cpu_s, cluster.pids))
            result = json.loads(line)
            if "event" in result:
                before = used
            else:
                result["cpu_us"] = (used - before) * 1e6 / max(1, result["count"])
    if process.returncode != 0:
        raise SystemExit(f"the load on {contender.title} failed")
    return result


def wait_until_idle(clusters: dict[str, Cluster]) -> None:
    """Wait until flushes and compactions of earlier phases are done, but not longer than `IDLE_WAIT_S`."""
    pids = [pid for cluster in clusters.values() for pid in cluster.pids]
    until = time.monotonic() + IDLE_WAIT_S
    while time.monotonic() < until:
        before = sum(map(cpu_s, pids))
        time.sleep(0.5)
        if sum(map(cpu_s, pids)) - before < IDLE_CORES_MAX * 0.5:
            return


def memory_mib(pid: int) -> float:
    """Return the process's anonymous resident memory. Mapped files are left out, as the kernel can evict them."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("RssAnon:")[2].split()[0]) / 1024


def report(title: str, found: dict[str, list[Result]]) -> None:
    rows, base_rate = [], None
    for contender, results in found.items():
        rate, p50, p99, p999, cpu_us = (
            statistics.median(result[field] for result in results)
            for field in ("ops_per_s", "p50_ms", "p99_ms", "p999_ms", "cpu_us")
        )
        base_rate = base_rate or rate
        ratio_and_latencies = [f"{one:.2f}" for one in (rate / base_rate, p50, p99, p999)]
        rows.append([contender, f"{rate:,.0f}", *ratio_and_latencies, f"{cpu_us:.0f}"])
    say_table([title, "ops/s", "ratio to the first row", "p50 ms", "p99 ms", "p99.9 ms", "processor time µs"], rows)


if __name__ == "__main__":
    main()
