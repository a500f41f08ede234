"""Measure the nodes' processor time for each key in a count, an export, an index build, a join and its clean-up.

    python -m benchmarks.bulk_work.cost_per_key [--keys 100000] [--conflicts siblings]

Three nodes hold JSON documents of 100 bytes, and serve no clients.
"""

from __future__ import annotations

import argparse
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import redis

from benchmarks.availability.membership import ChangingCluster
from benchmarks.shared.local_nodes import QUORATE_COMMAND, say

BATCH_KEYS = 500
WAIT_S_MAX = 3_600


def wait_until(holds: Callable[[], bool], pause_s: float = 1) -> None:
    for _ in range(int(WAIT_S_MAX / pause_s)):
        if holds():
            return
        time.sleep(pause_s)
    raise SystemExit("the work did not end within an hour")


def write_keys(client: redis.Redis, keys: int) -> None:
    for first in range(0, keys, BATCH_KEYS):
        batch = client.pipeline(transaction=False)
        for number in range(first, min(keys, first + BATCH_KEYS)):
            batch.set(f"b:{number}", f'{{"city":"c{number % 1000:03}","note":"{number:075}"}}')
        batch.execute()


def measure(cluster: ChangingCluster, keys: int, conflicts: str) -> None:
    def quorate(*words: str) -> None:
        subprocess.run(
            [*QUORATE_COMMAND, *words, "--node", cluster.client_addresses["n1"]], check=True, capture_output=True
        )

    def show(name: str, work: Callable[[], object]) -> None:
        before_s = cluster.cpu_s()
        work()
        say(f"{name}: {1e6 * (cluster.cpu_s() - before_s) / keys:.1f} µs a key")

    def build_index() -> None:
        cluster.document("n1", "KV.INDEX", "CREATE", "b", "city", "city")
        wait_until(lambda: cluster.document("n1", "KV.INDEX", "LIST", "b")["indexes"][0]["state"] == "ready")

    def is_cleaned_up() -> bool:
        reports = [member["report"] for member in cluster.document("n1", "KV.STATUS")["members"]]
        handed_over: int = sum(report.get("counters", {}).get("strays_handed_over", 0) for report in reports)
        return handed_over >= 0.74 * keys  # The new node takes about three quarters of the keys.

    client = redis.Redis.from_url(f"redis://{cluster.client_addresses['n1']}", protocol=2, socket_timeout=WAIT_S_MAX)
    client.execute_command("KV.BUCKET", "b", f"conflicts={conflicts}")
    client.config_set("request_timeout_ms", 20_000)
    write_keys(client, keys)
    show("DBSIZE", client.dbsize)
    show("export", lambda: quorate("export", "b", str(cluster.plan.path / "export")))
    cluster.start_candidate(4, "n1")
    join = [*QUORATE_COMMAND, "join", "n4", "--yes", "--node", cluster.client_addresses["n1"]]
    with subprocess.Popen(join, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        show("join", lambda: wait_until(lambda: "handing over" in (cluster.plan.path / "n1.log").read_text(), 0.02))
        show("clean-up", lambda: wait_until(is_cleaned_up))
    show("index", build_index)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=100_000, help="number of keys")
    parser.add_argument("--conflicts", default="siblings", help="kind of bucket: siblings, lww or none")
    options, founders = parser.parse_args(), ("n1", "n2", "n3")
    with tempfile.TemporaryDirectory() as folder:
        cluster = ChangingCluster(Path(folder) / "cluster")
        try:
            for name in founders:
                cluster.start(name)
            cluster.wait_connected(founders)
            measure(cluster, options.keys, options.conflicts)
        finally:
            cluster.close()


if __name__ == "__main__":
    main()
