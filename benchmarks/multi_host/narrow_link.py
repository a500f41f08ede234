"""Measure how two regions catch up over a link of limited bandwidth, and how far each type lags on a free one.

    python -m benchmarks.multi_host.narrow_link [--rates 0.5,5] [--value-bytes 100,50000,1000000] [--seconds 20]

Six real nodes run in network namespaces, which need root, `ip` and `nft`. The regions are 80 ms apart. For each rate
and size, the link is cut while clients write a backlog of random values. Traffic counts the Ethernet frames to the
region that is behind. Times include reconnecting. Exits with 1 if a target is missed.
"""

import argparse
import json
import os
import signal
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

import redis

from benchmarks.multi_host.hosts import CLIENT_PORT, SECRET, describe_load_average
from benchmarks.multi_host.regional_cluster import HOSTS_PER_REGION, RegionalCluster, Verdicts
from benchmarks.shared.local_nodes import say
from quorate_testing.trials.regional_network import RegionalNetwork

TRAFFIC_TARGET_FACTOR = 1.3
LAG_TARGET_S = 1.0
DRAIN_TARGET_FACTOR = 1.5
LINK_BOUND_BYTES_MIN = 10_000
"""Smaller values may be limited by the processors instead of the link."""
RECONNECT_S = 5
CUT_NOTICED_S = 3
DRAIN_TIMEOUT_S = 600
COUNTED_WRITES = {
    "string": ("SET {key} {number}", "GET {key}"),
    "counter": ("INCR {key}", "GET {key}"),
    "list": ("RPUSH {key} {value}", "LLEN {key}"),
    "stream": ("XADD {key} * field {value}", "XLEN {key}"),
    "hash": ("HSET {key} {number} {value}", "HLEN {key}"),
    "set": ("SADD {key} {value}", "SCARD {key}"),
    "sorted set": ("ZADD {key} {number} {value}", "ZCARD {key}"),
}
"""For each type, a write, and a read that returns how many of those writes have arrived."""


def connect(cluster: RegionalCluster, region: str) -> redis.Redis:
    address = cluster.addresses[cluster.net.hosts(region)[0]]
    with cluster.net.among_clients(region):
        client = redis.Redis(address, CLIENT_PORT, password=SECRET, protocol=2, socket_timeout=60)
        client.ping()
    return client


def measure_lags(cluster: RegionalCluster, verdicts: Verdicts, count: int) -> None:
    """Write to one key of each type up to 50 times a second, and watch the writes arrive."""
    cluster.run("bucket", "set", "ordered", "conflicts=none")
    here = connect(cluster, "eu")
    there = connect(cluster, "us")
    there.execute_command("READONLY", "LOCAL")
    for kind, (write, read) in COUNTED_WRITES.items():
        key = ("ordered:" if kind in ("list", "stream") else "lag:") + kind.replace(" ", "-")
        written_s: list[float] = []
        lags_s: list[float] = []
        ends_s = time.monotonic() + DRAIN_TIMEOUT_S
        while len(lags_s) < count and time.monotonic() < ends_s:
            if len(written_s) < count:
                here.execute_command(
                    *write.format(key=key, number=len(written_s) + 1, value=os.urandom(50).hex()).split()
                )
                written_s.append(time.monotonic())
            time.sleep(0.02)
            arrived = int(there.execute_command(*read.format(key=key).split()) or 0)
            lags_s += [time.monotonic() - at_s for at_s in written_s[len(lags_s) : arrived]]
        p99_s = sorted(lags_s)[count * 99 // 100] if len(lags_s) == count else float("inf")
        verdicts.check_target(f"p99 lag of a {kind}", f"{p99_s:.2f} s", f"< {LAG_TARGET_S} s", p99_s < LAG_TARGET_S)


def measure_catch_up(cluster: RegionalCluster, verdicts: Verdicts, value_bytes: int, count: int) -> None:
    client = connect(cluster, "eu")
    cluster.net.cut_off("us")
    time.sleep(CUT_NOTICED_S)
    pipeline = client.pipeline(transaction=False)
    for number in range(count):
        pipeline.set(f"backlog:{value_bytes}-{number}", os.urandom(value_bytes))
        if len(pipeline) * max(value_bytes, 5_000) >= 1_000_000:
            pipeline.execute()
    pipeline.execute()
    before = cluster.net.traffic("us")
    cluster.net.reconnect("us")
    began_s = time.monotonic()
    troubled = watch_backlog(client)
    took_s = time.monotonic() - began_s
    carried = cluster.net.traffic("us").since(before).received
    size = count * cluster.record_bytes("eu", value_bytes)
    least_s = size / cluster.net.bytes_per_s
    say(f"{count} values of {value_bytes} bytes: {took_s:.1f} s, of which the link needs {least_s:.1f}")
    if value_bytes >= LINK_BOUND_BYTES_MIN:
        most_s = DRAIN_TARGET_FACTOR * least_s + RECONNECT_S
        verdicts.check_target("time to catch up", f"{took_s:.1f} s", f"< {most_s:.0f} s", took_s < most_s)
    is_equal = cluster.wait_equal(cluster.net.regions, 60) < float("inf")
    verdicts.check_target("all replicas are equal", str(is_equal), "True", is_equal)
    ratio = carried / size
    verdicts.check_target(
        "traffic", f"{ratio:.2f} times the records", f"≤ {TRAFFIC_TARGET_FACTOR}", ratio <= TRAFFIC_TARGET_FACTOR
    )
    verdicts.check_target("nodes reported down", ", ".join(sorted(troubled)) or "none", "none", not troubled)


def watch_backlog(client: redis.Redis) -> set[str]:
    """Wait until no write is left. Return the members that were seen as not up after all had reconnected."""
    troubled: set[str] = set()
    were_all_up = False
    for _ in range(DRAIN_TIMEOUT_S):
        status = json.loads(client.execute_command("KV.STATUS"))
        states = [(member["name"], member["report"]) for member in status["members"]]
        states += [opinion for _, report in states for opinion in report.get("peers", {}).items()]
        down = {f"{name} ({found['state']})" for name, found in states if found["state"] != "up"}
        were_all_up = were_all_up or not down
        if were_all_up:
            troubled |= down
            if not any(link["writes"] for link in status["links"]):
                return troubled
        time.sleep(1)
    raise SystemExit(f"the backlog has not drained, or nodes are still down, after {DRAIN_TIMEOUT_S} s")


def measure_link(net: RegionalNetwork, options: argparse.Namespace, verdicts: Verdicts) -> None:
    with TemporaryDirectory(prefix="quorate-link-") as name:
        cluster = RegionalCluster(net, Path(name))
        try:
            cluster.found_cluster(net.regions)
            say(f"\n{net.bytes_per_s / 1e6} MB a second ({describe_load_average()})")
            for size in sorted(map(int, options.value_bytes)):
                count = max(1, int(min(options.keys, options.seconds * net.bytes_per_s / size)))
                measure_catch_up(cluster, verdicts, size, count)
            if options.writes:
                measure_lags(cluster, verdicts, options.writes)
        finally:
            cluster.close()


def positive_numbers(text: str) -> list[float]:
    numbers = [float(one) for one in text.split(",")]
    if not all(number > 0 for number in numbers):
        raise ValueError(text)
    return numbers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rates", type=positive_numbers, default="0.5,5", help="bandwidths in MB a second")
    parser.add_argument("--value-bytes", type=positive_numbers, default="100,50000,1000000", help="sizes of values")
    parser.add_argument("--seconds", type=float, default=20, help="size of each backlog, in seconds of the link")
    parser.add_argument("--keys", type=int, default=50_000, help="the most keys in one backlog")
    parser.add_argument("--writes", type=int, default=500, help="writes of each type whose lag is measured")
    options = parser.parse_args()
    os.environ["QUORATE_SECRET"] = os.environ["QUORATE_PASSWORD"] = SECRET
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    verdicts = Verdicts()
    for rate in options.rates:
        net = RegionalNetwork({("eu", "us"): 40.0}, HOSTS_PER_REGION, rate * 1e6)
        try:
            net.open()
            measure_link(net, options, verdicts)
        finally:
            net.close()
    if verdicts.missed_targets:
        raise SystemExit(f"\nmissed: {', '.join(verdicts.missed_targets)}")


if __name__ == "__main__":
    main()
