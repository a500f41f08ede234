"""Measure latency, traffic, an outage and the addition of a region, with three regions of three nodes each.

    python -m benchmarks.multi_host.regions [--quick] [--steps speed,traffic] [--delays eu-us=40,eu-ap=150,us-ap=150]

Nodes and clients are real processes in network namespaces, which need root, `ip` and `nft`. Clients use the nodes of
their own region, in all regions at the same time. The last region of `--delays` is the one that is cut off for ten
minutes, and that is added and removed. `--quick` shortens the outage to one minute, and the rest likewise. Exits with 1
if a target is missed.

It checks the claims of docs/operate/regions.md about latency, traffic and outages.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import permutations
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.multi_host.hosts import SECRET, describe_load_average, wait_until
from benchmarks.multi_host.regional_cluster import HOSTS_PER_REGION, RegionalCluster, RegionalLoad, Verdicts
from benchmarks.shared.local_nodes import say
from quorate.base.errors import QuorateError
from quorate_testing.trials.regional_network import RegionalNetwork, Traffic, parse_delays

P99_TARGET_MS = 10
LAG_TARGET_FACTOR = 2.0
"""The target for the median replication lag, as a multiple of the one-way latency between the regions."""
TRAFFIC_TARGET_FACTOR = 1.2
"""The target for the traffic that one put causes with each remote region, as a multiple of the record's size."""
CONVERGENCE_TARGET_S = 300
VALUE_BYTES = 1000
SAMPLE_KEYS = 100
MARKER_TIMEOUT_S = 30
KEYS = 2000
"""The number of keys that the clients of one region use, except in the step `membership`."""
MIXED_LOAD_OPTIONS = ("--workload", "mixed", "--keys", str(KEYS), "--value-bytes", str(VALUE_BYTES))
ENDLESS_LOAD_OPTIONS = (*MIXED_LOAD_OPTIONS, "--concurrency", "8", "--seconds", "7200", "--windows", "1")
"""Options for a load that runs until it is stopped. It first writes its keys, eight at a time."""


class Bench:
    """The state that all steps share."""

    cluster: RegionalCluster
    regions: list[str]
    """The regions that the cluster begins with."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.quick: bool = options.quick
        self.keys: int = options.keys
        self.rate: float = options.rate
        self.logs: Path | None = options.logs
        self.verdicts = Verdicts()

    def full_or_quick(self, full: int, quick: int) -> int:
        return quick if self.quick else full

    def rate_of_region(self) -> str:
        """Return the request rate for one region: half of the machine's peak rate, divided among all regions."""
        if not self.rate:
            load = RegionalLoad(
                self.cluster, self.regions, "speed", *MIXED_LOAD_OPTIONS, "--concurrency", "16", "--seconds", "8"
            )
            saturation = sum(lines[-1]["ops_per_s"] for lines in load.finish(60).values())
            self.rate = saturation / 2
            say(
                f"clients in all regions together: up to {saturation:.0f} operations per second "
                f"({describe_load_average()})"
            )
        return str(max(1, round(self.rate / len(self.regions))))


def check_speed(bench: Bench) -> None:
    """Measure the latency within a region, and the replication lag to the others."""
    rate = bench.rate_of_region()
    load = RegionalLoad(
        bench.cluster,
        bench.regions,
        "speed",
        *MIXED_LOAD_OPTIONS,
        "--rate",
        rate,
        "--seconds",
        str(bench.full_or_quick(60, 20)),
    )
    lines = load.finish(180)
    say(f"{rate} operations per second in each region:\n  region        p50 ms   p99 ms  p99.9 ms")
    for region, (*_, phase) in lines.items():
        for operation, figures in phase["operations"].items():
            columns = "".join(f"{figures[name]:9.2f}" for name in ("p50_ms", "p99_ms", "p999_ms"))
            say(f"  {region:6}{operation:5}{columns}")
        bench.verdicts.check_target(
            f"p99 in {region}", f"{phase['p99_ms']} ms", f"< {P99_TARGET_MS} ms", phase["p99_ms"] < P99_TARGET_MS
        )
    load = RegionalLoad(bench.cluster, bench.regions, "speed", *ENDLESS_LOAD_OPTIONS, "--rate", rate)
    try:
        time.sleep(5)
        for source, target in permutations(bench.regions, 2):
            delay_ms = bench.cluster.net.delay_ms(source, target)
            lag_ms = statistics.median(lags_ms(bench.cluster, source, target, delay_ms, bench.full_or_quick(50, 10)))
            met = lag_ms < LAG_TARGET_FACTOR * delay_ms
            aim = f"< {LAG_TARGET_FACTOR * delay_ms:.0f} ms"
            bench.verdicts.check_target(f"median lag from {source} to {target}", f"{lag_ms:.0f} ms", aim, met)
    finally:
        load.kill()


def lags_ms(cluster: RegionalCluster, source: str, target: str, delay_ms: float, count: int) -> Iterator[float]:
    """Put `count` keys in the region `source`, and yield for each the time until the region `target` can read it."""
    with cluster.client(source) as here, cluster.client(target) as there:
        writer, reader = here.bucket("markers"), there.bucket("markers")
        for number in range(count):
            key = f"{source}-{target}-{number}"
            began = time.monotonic()
            with cluster.net.among_clients(source):
                writer.put(key, b"x")
            time.sleep(max(0.0, began + 0.9 * delay_ms / 1000 - time.monotonic()))
            with cluster.net.among_clients(target):
                while not reader.get(key) and time.monotonic() < began + MARKER_TIMEOUT_S:
                    time.sleep(0.001)
            yield (time.monotonic() - began) * 1000


def check_traffic(bench: Bench) -> None:
    """Check that each write is sent to each other region once."""
    cluster, (source, *others) = bench.cluster, bench.regions
    seconds = bench.full_or_quick(30, 10)
    idle = measure_traffic(cluster, others, lambda: time.sleep(seconds))
    puts = ("--workload", "put", "--keys", str(KEYS), "--value-bytes", str(VALUE_BYTES), "--warm-up", "0")
    load = ("--concurrency", "8", "--rate", "300", "--seconds", str(seconds))
    count = KEYS  # The load generator writes each key once before it starts counting.

    def put() -> None:
        nonlocal count
        count += RegionalLoad(cluster, [source], "traffic", *puts, *load).finish(60 + seconds)[source][-1]["count"]
        time.sleep(1)  # Let the last writes reach the other regions.

    busy = measure_traffic(cluster, others, put)
    record_bytes = cluster.record_bytes(source, VALUE_BYTES)
    for region in others:
        (sent, received), took_s = busy[region]
        (idle_sent, idle_received), idle_s = idle[region]
        there = (received - idle_received / idle_s * took_s) / count
        back = (sent - idle_sent / idle_s * took_s) / count
        ratio = (there + back) / record_bytes
        text = f"{ratio:.2f} times the record of {record_bytes} bytes ({there:.0f} bytes there, {back:.0f} back)"
        what = f"traffic for each put in {source} with {region}"
        bench.verdicts.check_target(what, text, f"≤ {TRAFFIC_TARGET_FACTOR}", ratio <= TRAFFIC_TARGET_FACTOR)
        say(f"  without load: {(idle_sent + idle_received) / idle_s:.0f} bytes per second")


def measure_traffic(
    cluster: RegionalCluster, regions: list[str], act: Callable[[], object]
) -> dict[str, tuple[Traffic, float]]:
    """Call `act`. Return each region's traffic during the call, with the call's duration in seconds."""
    before, began = {region: cluster.net.traffic(region) for region in regions}, time.monotonic()
    act()
    return {
        region: (cluster.net.traffic(region).since(counted), time.monotonic() - began)
        for region, counted in before.items()
    }


def check_outage(bench: Bench) -> None:
    """Cut off one region while clients on both sides write."""
    cluster, lost = bench.cluster, bench.regions[-1]
    rate = bench.rate_of_region()
    load = RegionalLoad(cluster, bench.regions, "outage", *ENDLESS_LOAD_OPTIONS, "--check", "--rate", rate)
    try:
        load.wait_written(KEYS)
        write_before_outage(cluster)
        time.sleep(10)
        say(f"{lost} is cut off for {bench.full_or_quick(600, 60)} s")
        cluster.net.cut_off(lost)
        write_during_outage(cluster, lost)
        time.sleep(bench.full_or_quick(600, 60))
        cluster.net.reconnect(lost)
        say(f"{lost} is connected again ({describe_load_average()})")
        connected = time.monotonic()
        time.sleep(10)
        lines = load.stop()
    finally:
        load.kill()
    bench.verdicts.judge_clients(lines)
    cluster.wait_equal(bench.regions, 2 * CONVERGENCE_TARGET_S)
    equal_s = time.monotonic() - connected
    bench.verdicts.check_target(
        "all replicas are equal",
        f"{equal_s:.0f} s after",
        f"≤ {CONVERGENCE_TARGET_S} s",
        equal_s <= CONVERGENCE_TARGET_S,
    )
    wrong = sum(count_wrong_samples(cluster, region, lost) for region in bench.regions)
    checked = 3 * SAMPLE_KEYS * len(bench.regions)
    bench.verdicts.check_target("values lost or deleted values back", f"{wrong} of {checked}", "0", wrong == 0)


def write_before_outage(cluster: RegionalCluster) -> None:
    with cluster.client(cluster.net.regions[0]) as client:
        samples = client.bucket("samples")
        for number in range(SAMPLE_KEYS):
            for name in ("deleted-here", "deleted-there"):
                samples.put(f"{name}{number}", b"old")


def write_during_outage(cluster: RegionalCluster, lost: str) -> None:
    """Write the same keys on both sides of the outage, and on each side delete keys that the other still has."""
    for region, deleted in ((cluster.net.regions[0], "deleted-here"), (lost, "deleted-there")):
        with cluster.client(region) as client:
            samples = client.bucket("samples")
            for number in range(SAMPLE_KEYS):
                samples.put(f"both{number}", region.encode())
                samples.delete(f"{deleted}{number}")


def count_wrong_samples(cluster: RegionalCluster, region: str, lost: str) -> int:
    wanted = sorted((cluster.net.regions[0].encode(), lost.encode()))
    wrong = 0
    with cluster.client(region) as client:
        samples = client.bucket("samples")
        for number in range(SAMPLE_KEYS):
            wrong += sorted(sibling.data for sibling in samples.get(f"both{number}").siblings) != wanted
            wrong += sum(bool(samples.get(f"{name}{number}")) for name in ("deleted-here", "deleted-there"))
    return wrong


def check_membership(bench: Bench) -> None:
    """Add a region to a cluster with data, and remove it again, while clients in the other regions write."""
    cluster, old, new = bench.cluster, bench.regions, bench.cluster.net.regions[-1]
    keys = ("--keys", str(bench.keys), "--value-bytes", "200")
    began = time.monotonic()
    RegionalLoad(cluster, old[:1], "many", "--workload", "get", "--seconds", "1", *keys).finish(1800)
    say(f"wrote {bench.keys} keys in {time.monotonic() - began:.0f} s")
    load = RegionalLoad(cluster, old, "checked", *ENDLESS_LOAD_OPTIONS, "--check", "--rate", bench.rate_of_region())
    try:
        load.wait_written(KEYS)
        time.sleep(10)
        hosts = list(cluster.net.hosts(new))
        cluster.start(hosts, "--join", list(cluster.net.hosts(old[0])))
        names = {f"h{host}" for host in hosts}
        wait_until(lambda: {one["name"] for one in cluster.run("members")["candidates"]} >= names)
        join = partial(cluster.run, "join", "--region", new, "--yes")
        sent = measure_traffic(cluster, [new], lambda: run_timed(f"{new} joins", join))[new][0].received
        size = bench.keys * cluster.record_bytes(old[0], 200)
        say(f"  it was sent {sent / size:.1f} times the size of all records")
        here = RegionalLoad(
            cluster, [new], "checked", *MIXED_LOAD_OPTIONS, "--check", "--rate", "100", "--seconds", "10"
        )
        bench.verdicts.judge_clients(here.finish(120))
        run_timed(f"{new} leaves", lambda: cluster.run("leave", "--region", new, "--yes"))
        time.sleep(5)
        lines = load.stop()
    finally:
        load.kill()
    bench.verdicts.judge_clients(lines)
    equal_s = cluster.wait_equal(old, CONVERGENCE_TARGET_S)
    bench.verdicts.check_target(
        "all replicas are equal",
        f"after {equal_s:.0f} s",
        f"≤ {CONVERGENCE_TARGET_S} s",
        equal_s <= CONVERGENCE_TARGET_S,
    )


def run_timed(what: str, act: Callable[[], object]) -> None:
    began = time.monotonic()
    act()
    say(f"  {what}: {time.monotonic() - began:.1f} s ({describe_load_average()})")


STEPS = {"speed": check_speed, "traffic": check_traffic, "outage": check_outage, "membership": check_membership}


def run_steps(bench: Bench, net: RegionalNetwork, regions: list[str], steps: list[str]) -> None:
    """Run the steps on a new cluster in these regions."""
    with TemporaryDirectory(prefix="quorate-regions-") as name:
        cluster = RegionalCluster(net, Path(name))
        try:
            began = time.monotonic()
            cluster.found_cluster(regions)
            say(
                f"{HOSTS_PER_REGION} nodes in each of {', '.join(regions)} are up after {time.monotonic() - began:.1f} "
                "s"
            )
            bench.cluster, bench.regions = cluster, regions
            for step in steps:
                say(f"\n{step}: {STEPS[step].__doc__}")
                try:
                    STEPS[step](bench)
                except QuorateError as error:
                    bench.verdicts.check_target(step, f"{type(error).__name__}: {error}", "no error", met=False)
        finally:
            cluster.close()
            if bench.logs is not None:
                bench.logs.mkdir(parents=True, exist_ok=True)
                for log in Path(name).glob("*.log"):
                    shutil.copy(log, bench.logs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="short versions of all steps")
    parser.add_argument("--steps", default=",".join(STEPS), help="steps, separated by commas; default: all")
    parser.add_argument(
        "--delays",
        type=parse_delays,
        default="eu-us=40,eu-ap=150,us-ap=150",
        help="one-way delays between regions, in ms",
    )
    parser.add_argument("--keys", type=int, default=200_000, help="keys in the cluster that gets another region")
    parser.add_argument(
        "--rate", type=float, default=0, help="operations per second of all regions; default: half load"
    )
    parser.add_argument("--logs", type=Path, metavar="FOLDER", help="keep the logs of the nodes here")
    options = parser.parse_args()
    os.environ["QUORATE_SECRET"] = os.environ["QUORATE_PASSWORD"] = SECRET
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    steps = options.steps.split(",")
    if unknown := set(steps) - set(STEPS):
        parser.error(f"no step is called {', '.join(unknown)}")
    net = RegionalNetwork(options.delays, HOSTS_PER_REGION)
    bench = Bench(options)
    try:
        net.open()
        if together := [step for step in steps if step != "membership"]:
            run_steps(bench, net, net.regions, together)
        if "membership" in steps:
            run_steps(bench, net, net.regions[:-1], ["membership"])
    except QuorateError as error:
        raise SystemExit(f"{type(error).__name__}: {error}") from error
    finally:
        net.close()
    if bench.verdicts.missed_targets:
        raise SystemExit(f"\nmissed: {', '.join(bench.verdicts.missed_targets)}")


if __name__ == "__main__":
    main()
