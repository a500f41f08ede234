"""Compare the processor time of everyday Redis and HTTP requests with an earlier release.

    python -m benchmarks.request_cost.round_trips --baseline OLD/bin/python [--rounds 7] [--seconds 0.3]
        [--connections 1,32] [--only "INCR,HTTP GET"]

Each release runs three nodes with the default settings. The connections are spread over the nodes, and each sends one
request at a time, for keys that exist, with values of 100 bytes. A hash has three fields. The releases take turns, and
each ratio is the median of the rounds' ratios. Processor time is that of all nodes, without the clients. Needs Linux.
"""

import argparse
import os
import selectors
import socket
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import hiredis

from benchmarks.shared.installed_cluster import InstalledCluster, installed_cluster
from benchmarks.shared.local_nodes import say_table
from benchmarks.shared.node_profile import HTTP_PORT_OFFSET

KEYS = 512
SETTLE_S = 0.02
"""The pause before and after a turn, in which the nodes accept connections, or store the third copies."""
HTTP_HEAD = b"%b /v1/buckets/web/keys/k%d HTTP/1.1\r\nHost: 127.0.0.1\r\nUser-Agent: benchmark\r\nAccept: */*\r\n"


def new_value() -> bytes:
    return os.urandom(50).hex().encode()


CASES: dict[str, Callable[[int], bytes]] = {
    "SET": lambda key: hiredis.pack_command(("SET", f"web:k{key}", new_value())),
    "GET": lambda key: hiredis.pack_command(("GET", f"web:k{key}")),
    "INCR": lambda key: hiredis.pack_command(("INCR", f"web:c{key}")),
    "HSET": lambda key: hiredis.pack_command(("HSET", f"web:h{key}", os.urandom(1)[0] % 3, new_value())),
    "HTTP PUT": lambda key: HTTP_HEAD % (b"PUT", key) + b"Content-Length: 100\r\n\r\n" + new_value(),
    "HTTP GET": lambda key: HTTP_HEAD % (b"GET", key) + b"\r\n",
}
"""Each builds a request from a key's number. Its reply is so short that it arrives in one piece."""


def cpu_ns(pids: list[int]) -> int:
    """The processor time of all threads. `local_nodes.cpu_s` is too coarse for short turns."""
    files = [file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return sum(int(file.read_text().split()[0]) for file in files)


def take_turn(cluster: InstalledCluster, case: str, connections: int, seconds: float, count_min: int = 0) -> float:
    """Send requests for `seconds`, and at least `count_min`. Returns the nodes' microseconds for each."""
    offset = HTTP_PORT_OFFSET if case.startswith("HTTP") else 0
    ports = [int(address.rpartition(":")[2]) + offset for address in cluster.addresses]
    with ExitStack() as stack:
        waiting = stack.enter_context(selectors.DefaultSelector())
        sockets = [
            stack.enter_context(socket.create_connection(("127.0.0.1", ports[number % len(ports)]), 30))
            for number in range(connections)
        ]
        time.sleep(SETTLE_S)
        used_ns, ends_s, sent = cpu_ns(cluster.pids), time.monotonic() + seconds, connections
        for number, one in enumerate(sockets):
            waiting.register(one, selectors.EVENT_READ, one)
            one.sendall(CASES[case](number % KEYS))
        while waiting.get_map():
            for ready, _ in waiting.select():
                reply = ready.data.recv(65_536)
                if not reply.startswith((b"+", b":", b"$100", b"HTTP/1.1 20")):
                    raise SystemExit(f"{case} failed: {reply!r}")
                if time.monotonic() < ends_s or sent < count_min:
                    ready.data.sendall(CASES[case](sent % KEYS))
                    sent += 1
                else:
                    waiting.unregister(ready.data)
        time.sleep(SETTLE_S)
        return (cpu_ns(cluster.pids) - used_ns) / 1000 / sent


def compare(clusters: list[InstalledCluster], case: str, connections: int, options: argparse.Namespace) -> list[str]:
    """Return a row with each cluster's microseconds, and then the ratio of each later cluster to the first."""
    costs: list[list[float]] = [[] for _ in clusters]
    for round_number in range(options.rounds):
        order = list(zip(clusters, costs, strict=True))
        for cluster, own in reversed(order) if round_number % 2 else order:
            own.append(take_turn(cluster, case, connections, options.seconds))
    ratios = [[new / old for old, new in zip(costs[0], own, strict=True)] for own in costs[1:]]
    medians = [f"{statistics.median(own):.0f}" for own in costs]
    return [case, str(connections), *medians, *[f"{statistics.median(own):.2f}" for own in ratios]]


def write_keys(cluster: InstalledCluster, cases: list[str]) -> None:
    for case in dict.fromkeys(["SET", *cases]):
        take_turn(cluster, case, 32, 0, (4 if case == "HSET" else 1) * KEYS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", required=True, help="the Python of the earlier release")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.3, help="the length of a turn")
    parser.add_argument("--connections", default="1,32", help="numbers of connections, separated by commas")
    parser.add_argument("--only", default=",".join(CASES), help="kinds of requests, separated by commas")
    options = parser.parse_args()
    cases = options.only.split(",")
    with installed_cluster(options.baseline) as old, installed_cluster(sys.executable) as new:
        for cluster in (old, new):
            write_keys(cluster, cases)
        counts = [int(count) for count in options.connections.split(",")]
        rows = [compare([old, new], case, count, options) for count in counts for case in cases]
    say_table(["request", "connections", "baseline, µs", "here, µs", "ratio"], rows)


if __name__ == "__main__":
    main()
