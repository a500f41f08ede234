"""Compare the rate of `GET`s with and without `read_lease`, on three nodes with `--as-redis`.

    python -m benchmarks.request_cost.read_lease [--rounds 5] [--requests 60000]

The two settings take turns on one cluster. `redis-benchmark` reads 1,000 keys of 100 bytes, without pipelining. The
table has the medians of the rounds.
"""

import argparse
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from benchmarks.shared.local_nodes import running_cluster, say_table
from quorate.cli.connections.link import Link

KEYS = 1_000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, help="turns of each setting")
    parser.add_argument("--requests", type=int, default=60_000, help="requests of 32 clients in a turn")
    options = parser.parse_args()
    rates: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder, running_cluster(Path(folder), 3, as_redis=True) as nodes:
        with Link(nodes.address()) as link:
            leader = b":".join(link.command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")).decode()
        loads = {
            "one client, at the leader": ([leader], 1, options.requests // 12),
            "32 clients, at the leader": ([leader], 32, options.requests),
            "33 clients, at all nodes": (nodes.addresses, 11, options.requests // 4),
        }
        for _ in range(options.rounds):
            for setting in ("true", "false"):
                with Link(leader) as link:
                    link.command("KV.DEFAULTS", f"read_lease={setting}")
                measure("set", [leader], 32, 10 * KEYS)
                time.sleep(0.5)  # The replicas apply the writes.
                for name, load in loads.items():
                    rates[name, setting].append(measure("get", *load))
    rows = []
    for name in loads:
        leased, confirmed = (statistics.median(rates[name, setting]) for setting in ("true", "false"))
        rows.append([name, f"{leased:,.0f}", f"{confirmed:,.0f}", f"{confirmed / leased:.2f}"])
    say_table(["GETs a second", "with a lease", "without", "ratio"], rows)


def measure(command: str, addresses: list[str], clients: int, requests: int) -> float:
    """Send `requests` to each address from `clients` connections, and return the rate of all together."""
    words = ["redis-benchmark", "-t", command, "-r", str(KEYS), "-d", "100", "-c", str(clients), "-n", str(requests)]
    began = time.monotonic()
    runs = [
        subprocess.Popen([*words, "-p", address.rpartition(":")[2]], stdout=subprocess.DEVNULL) for address in addresses
    ]
    if {run.wait() for run in runs} != {0}:
        raise SystemExit("redis-benchmark has failed")
    return requests * len(addresses) / (time.monotonic() - began)


if __name__ == "__main__":
    main()
