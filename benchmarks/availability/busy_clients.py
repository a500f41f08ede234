"""Check that a busy node makes Redis clients wait, the heaviest first. It needs redis-benchmark.

    python -m benchmarks.availability.busy_clients [--requests 20000] [--seconds 10]

First, 1,000 connections run each of redis-benchmark's tests. Then one user floods a node, with pipelines or with many
connections, while another user sends one SET at a time.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import redis

from benchmarks.shared.local_nodes import running_cluster, say
from quorate.metadata.users import SALT_BYTES, hash_generated_password
from quorate.net.address import split_address

LIGHT_MEDIAN_MS_MAX = 25
FLOODS = ((100, 100), (1_000, 1))
"""Connections, and the commands that each has in flight."""
PASSWORD = "only-for-this-benchmark"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--requests", type=int, default=20_000, help="requests in each test of redis-benchmark")
    parser.add_argument("--seconds", type=int, default=10, help="duration of each flood")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as folder,
        running_cluster(Path(folder) / "data", 3, as_redis=True, password=PASSWORD) as nodes,
    ):
        host, port = split_address(nodes.address(2))
        benchmark = ["redis-benchmark", "-h", host, "-p", str(port), "-a", PASSWORD, "--csv"]
        # redis-benchmark exits at the first error reply.
        is_met = not subprocess.run([*benchmark, "-c", "1000", "-n", str(options.requests)], check=False).returncode
        say(f"1,000 connections: {'no error' if is_met else 'FAILED'}")
        for user in "bulk", "shop":
            add_user(redis.Redis(host, port, password=PASSWORD), user)
        light = redis.Redis(host, port, username="shop", password=PASSWORD)
        for connections, depth in FLOODS:
            flood = f"--user bulk -t set -r 100000 -n 1000000000 -c {connections} -P {depth}".split()
            median_ms = median_beside([*benchmark, *flood], light, options.seconds)
            say(f"beside {connections} x {depth} SETs: median {median_ms:.0f} ms (required: ≤ {LIGHT_MEDIAN_MS_MAX})")
            is_met = is_met and median_ms <= LIGHT_MEDIAN_MS_MAX
    return int(not is_met)


def add_user(admin: Any, name: str) -> None:
    hashed = hash_generated_password(PASSWORD.encode(), bytes(SALT_BYTES))
    password = f"{hashed.kind}:{hashed.salt.hex()}:{hashed.digest.hex()}"
    admin.execute_command("KV.USER", "SET", name, '{"admin": true}', password)


def median_beside(flood: list[str], light: redis.Redis, seconds: int) -> float:
    """Return the median latency of `light` in milliseconds, while the command `flood` runs."""
    waits_ms = []
    with subprocess.Popen(flood, stdout=subprocess.DEVNULL) as process:
        try:
            time.sleep(2)
            ends_s = time.monotonic() + seconds
            while (began_s := time.monotonic()) < ends_s:
                light.set("shop:cart", 1)
                waits_ms.append(1_000 * (time.monotonic() - began_s))
                time.sleep(0.02)
            if process.poll() is not None:
                raise SystemExit("the flood got an error")
        finally:
            process.kill()
    return statistics.median(waits_ms)


if __name__ == "__main__":
    sys.exit(main())
