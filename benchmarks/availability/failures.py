"""Measure what clients notice when nodes fail: five real nodes with n=3 and r=w=2, at half of their peak load.

    python -m benchmarks.availability.failures [--scenario kill,pause,two,slow,hints,wipe,overload] [--rate OPS]
        [--healthy 15]

Each scenario starts a fresh cluster, loads it with half puts and half gets at a fixed rate (open loop, latency from
the scheduled time, deadline 1 s), injects a fault, and prints the targets beside the results:

    kill      kill -9 of one node; it comes back 20 s later
    pause     SIGSTOP of one node for 30 s: its connections stay open, but it does not respond
    two       kill -9 of two nodes
    slow      one node runs 1 ms of every 100 ms for 30 s: it answers, a hundred times slower
    hints     10,000 hints are waiting when the node comes back under load
    wipe      one of three nodes loses its data directory, with 200,000 keys stored, and is started again
    overload  three times saturation for 60 s, then as fast as it goes

Without --rate, saturation is measured first (closed loop, 64 requests in flight). The load generator and all nodes
share the machine: ratios carry over to another machine, absolute figures do not.
"""

import argparse
import json
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from benchmarks.shared.local_nodes import (
    QUORATE_COMMAND,
    Load,
    Nodes,
    check_target,
    running_cluster,
    say,
    wait_for_no_hints,
)
from quorate.base.errors import QuorateError

Windows = list[dict[str, Any]]
SAMPLE_KEYS = 300
"""The number of keys whose replicas are compared."""
KEYS = 5_000
OVERLOAD_S = 60
VALUE_BYTES = 200
WIPED_KEYS = 200_000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scenario", default=",".join(SCENARIOS), help="scenarios, separated by commas")
    parser.add_argument("--rate", type=int, default=0, help="operations a second; default: half of saturation")
    parser.add_argument("--healthy", type=float, default=15, help="seconds of load before the fault")
    parser.add_argument("--engine", default="rocksdb", help="rocksdb or memory")
    options = parser.parse_args()
    for name in options.scenario.split(","):
        with (
            tempfile.TemporaryDirectory(prefix="quorate-availability-") as folder,
            running_cluster(Path(folder) / "data", 3 if name == "wipe" else 5, options.engine) as nodes,
        ):
            saturation = 2 * options.rate or measure_saturation(nodes)
            say(f"\n== {name}: saturation {saturation:.0f} ops/s")
            SCENARIOS[name](nodes, saturation, options.healthy)


def measure_saturation(nodes: Nodes) -> int:
    report, _ = start_load(nodes, 10, "--concurrency", "64").finish()
    saturation: int = report["ops_per_s"]
    return saturation


def start_load(nodes: Nodes, seconds: float, *options: str, bucket: str = "bench", at: int = 1) -> Load:
    common = ["--workload", "mixed", "--keys", str(KEYS), "--value-bytes", str(VALUE_BYTES), "--windows", "1"]
    return Load(nodes.address(at), *common, "--seconds", str(seconds), "--bucket", bucket, *options)


def start_half_load(nodes: Nodes, saturation: float, seconds: float, **more: Any) -> Load:
    return start_load(nodes, seconds, "--rate", str(round(saturation / 2)), **more)


def measure_killed_node(nodes: Nodes, saturation: float, healthy_s: float) -> None:
    def act() -> None:
        nodes.kill(5)
        time.sleep(20)
        nodes.launch(5)

    run_with_fault(nodes, saturation, healthy_s, 30, act)


def measure_paused_node(nodes: Nodes, saturation: float, healthy_s: float) -> None:
    def act() -> None:
        nodes.node(5).stop()
        time.sleep(30)
        nodes.node(5).cont()

    run_with_fault(nodes, saturation, healthy_s, 40, act)


def measure_two_killed_nodes(nodes: Nodes, saturation: float, healthy_s: float) -> None:
    def act() -> None:
        nodes.kill(3, 5)
        time.sleep(20)
        nodes.launch(3, 5)

    run_with_fault(nodes, saturation, healthy_s, 30, act)


def measure_slow_node(nodes: Nodes, saturation: float, healthy_s: float) -> None:
    run_with_fault(nodes, saturation, healthy_s, 30, lambda: nodes.slow_down(5, 30, 1, 99))


def run_with_fault(nodes: Nodes, saturation: float, healthy_s: float, after_s: float, act: Callable[[], None]) -> None:
    """Start the load, call `act` after `healthy_s`, and report what clients noticed and whether replicas converged."""
    work = start_half_load(nodes, saturation, healthy_s + after_s)
    time.sleep(healthy_s + 2)  # The extra two seconds let the load generator write its keys.
    fault_unix_ms = time.time() * 1000
    act()
    back = time.monotonic()
    report, windows = work.finish()
    check_latency_and_errors(report, windows, fault_unix_ms)
    ended_s = time.monotonic() - back
    say(f"hints delivered {wait_for_no_hints(nodes, 60):.1f} s after the load's end ({ended_s:.0f} s after the return)")
    compare_replicas(nodes, "bench")


def check_latency_and_errors(report: dict[str, Any], windows: Windows, fault_unix_ms: float) -> None:
    before = [window for window in windows if window["unix_ms"] + 1000 <= fault_unix_ms]
    after = windows[len(before) :]
    healthy_ms = statistics.median(window["p99_ms"] for window in before)
    say(f"whole run: {report['ops_per_s']} ops/s, success {report['success']:.4%}, errors {report['errors']}")
    check_target("failed puts", report["failed_puts"], "0", report["failed_puts"] == 0)
    worst = min(success_fraction(windows[start : start + 10]) for start in range(max(1, len(windows) - 9)))
    check_target("success in the worst 10 s", f"{worst:.4%}", "≥ 99.9%", worst >= 0.999)
    bad = [index for index, window in enumerate(after) if window["p99_ms"] > 3 * healthy_ms]
    say(f"p99 healthy {healthy_ms:.1f} ms; each second from the fault on: " + format_p99s(after))
    calm_s = next((second for second in range(len(after)) if not {second, second + 1, second + 2} & set(bad)), 99)
    check_target("p99 within 3x of healthy after", f"{calm_s} s", "≤ 5 s", calm_s <= 5)
    say(f"seconds with p99 above 3x healthy: {len(bad)} of {len(after)}")
    p99_ms = [window["p99_ms"] for window in after]
    say(
        f"p99 of the whole run {report['p99_ms']:.0f} ms; of the seconds from the fault on: "
        f"{format_median_and_worst(p99_ms)}"
    )


def format_median_and_worst(figures_ms: list[float]) -> str:
    return f"median {statistics.median(figures_ms):.0f} ms, worst {max(figures_ms):.0f} ms"


def success_fraction(windows: Windows) -> float:
    failed = sum(window["failed_puts"] + window["failed_gets"] for window in windows)
    done = sum(window["ops_per_s"] for window in windows)
    return 1 - failed / max(1, done + failed)


def measure_hint_delivery(nodes: Nodes, saturation: float, healthy_s: float) -> None:
    """Measure hint delivery under load: kill a node, write 17,000 keys (three in five leave a hint), and restart it."""
    nodes.kill(5)
    fill = ["--workload", "put", "--keys", "17000", "--value-bytes", str(VALUE_BYTES), "--warm-up", "0"]
    Load(nodes.address(), *fill, "--seconds", "0.1", "--bucket", "filled").finish()
    work = start_half_load(nodes, saturation, healthy_s + 25)
    time.sleep(healthy_s + 2)
    kept = nodes.hints()
    nodes.launch(5)
    back_unix_ms = time.time() * 1000
    took_s = wait_for_no_hints(nodes, 60)
    report, windows = work.finish()
    before = [window["p99_ms"] for window in windows if window["unix_ms"] + 3000 <= back_unix_ms]
    during = [w for w in windows if back_unix_ms - 1000 <= w["unix_ms"] <= back_unix_ms + took_s * 1000]
    healthy_ms = statistics.median(before)
    worst_ms = max(window["p99_ms"] for window in during)
    say(f"{kept} hints were kept; errors {report['errors']}")
    for window in windows:
        if window["errors"]:
            say(f"  {(window['unix_ms'] - back_unix_ms) / 1000:.1f} s from the return: {window['errors']}")
    check_target("all hints delivered after", f"{took_s:.1f} s", "≤ 10 s", took_s <= 10)
    check_target(
        "p99 during the delivery", f"{worst_ms:.1f} ms", f"≤ 2 x {healthy_ms:.1f} ms", worst_ms <= 2 * healthy_ms
    )
    say("p99 of each second from the return on: " + format_p99s(during))
    wait_for_no_hints(nodes, 30)
    for bucket in ("filled", "bench"):
        compare_replicas(nodes, bucket)


def measure_wiped_node(nodes: Nodes, saturation: float, healthy_s: float) -> None:
    fill = ["--workload", "put", "--keys", str(WIPED_KEYS), "--value-bytes", str(VALUE_BYTES), "--warm-up", "0"]
    Load(nodes.address(), *fill, "--seconds", "0.1", "--bucket", "filled").finish()
    work = start_half_load(nodes, saturation, healthy_s + 100)
    time.sleep(healthy_s + 2)
    nodes.kill(3)
    shutil.rmtree(nodes.plan.data_path(nodes.members[2]))
    nodes.launch(3)
    back_unix_ms = time.time() * 1000
    took_s = wait_until_refilled(nodes, 3, 200)
    report, windows = work.finish()
    healthy_ms = statistics.median(w["p99_ms"] for w in windows if w["unix_ms"] + 3000 <= back_unix_ms)
    during = [w for w in windows if back_unix_ms - 1000 <= w["unix_ms"] <= back_unix_ms + took_s * 1000]
    over = sum(window["p99_ms"] > 2 * healthy_ms for window in during)
    say(f"{WIPED_KEYS} keys; errors {report['errors']}")
    check_target("refilled after", f"{took_s:.1f} s", "< 200 s", took_s < 200)
    check_target(f"seconds with p99 above 2 x {healthy_ms:.1f} ms", f"{over} of {len(during)}", "0", over == 0)
    say("p99 of each second from the return on: " + format_p99s(during))
    say(f"p99 of all seconds of the run, those before the loss included: {report['p99_ms']:.1f} ms")
    check_target("failed puts", report["failed_puts"], "0", report["failed_puts"] == 0)
    wait_for_no_hints(nodes, 30)
    done = subprocess.run(
        [*QUORATE_COMMAND, "repair", "--node", nodes.address(), "--json"], capture_output=True, check=False
    )
    found = [report["received"] + report["sent"] for report in json.loads(done.stdout)["nodes"].values()]
    check_target(
        "records moved by a repair afterwards, which reads every record on every node", found, "none", not any(found)
    )
    for bucket in ("filled", "bench"):
        compare_replicas(nodes, bucket)


def wait_until_refilled(nodes: Nodes, number: int, timeout_s: float) -> float:
    """Return the seconds until a node has all its data, or infinity after `timeout_s`."""
    began = time.monotonic()
    while (waited_s := time.monotonic() - began) < timeout_s:
        with suppress(QuorateError, KeyError):
            report = nodes.status()["members"][number - 1]["report"]
            if report["partitions_being_filled"] == 0:
                return waited_s
        time.sleep(0.2)
    return float("inf")


def measure_overload(nodes: Nodes, saturation: float, healthy_s: float) -> None:
    peak, _ = start_load(nodes, healthy_s, "--concurrency", "64").finish()
    flood, flooded = start_load(nodes, OVERLOAD_S, "--rate", str(round(3 * saturation))).finish()
    ended_unix_ms = flooded[0]["unix_ms"] + 1000 * OVERLOAD_S
    say(f"peak {peak['ops_per_s']} ops/s; offered {3 * saturation:.0f} ops/s for {OVERLOAD_S} s:")
    goodput = statistics.mean(window["ops_per_s"] for window in flooded[:OVERLOAD_S])
    say(f"goodput during the overload {goodput:.0f} ops/s; p99 {flood['p99_ms']:.0f} ms; errors {flood['errors']}")
    _, windows = start_load(nodes, 30, "--concurrency", "64").finish()
    good = [window for window in windows if window["ops_per_s"] >= 0.9 * peak["ops_per_s"]]
    took_s = (good[0]["unix_ms"] - ended_unix_ms) / 1000 if good else float("inf")
    check_target("goodput ≥ 90% of peak after", f"{took_s:.1f} s", "≤ 30 s", took_s <= 30)
    say("goodput of each second after: " + ", ".join(str(window["ops_per_s"]) for window in windows[:30]))


def compare_replicas(nodes: Nodes, bucket: str) -> None:
    keys = [b"user%012d" % number for number in range(0, KEYS, KEYS // SAMPLE_KEYS)]
    differing = nodes.differing(bucket, keys)
    check_target(f"keys whose replicas differ, of {len(keys)} in '{bucket}'", differing, "0", differing == 0)


def format_p99s(windows: Windows) -> str:
    return ", ".join(f"{window['p99_ms']:.0f}" for window in windows) + " ms"


SCENARIOS: dict[str, Callable[[Nodes, float, float], None]] = {
    "kill": measure_killed_node,
    "pause": measure_paused_node,
    "two": measure_two_killed_nodes,
    "slow": measure_slow_node,
    "hints": measure_hint_delivery,
    "wipe": measure_wiped_node,
    "overload": measure_overload,
}

if __name__ == "__main__":
    main()
