"""Simulate what a request costs in clusters of several sizes, and how much more the larger ones can serve.

    python -m benchmarks.scaling.requests [--shapes 3x1,3x4,3x16,6x16] [--only SET,GET] [--plot FILE]

A shape is HOSTSxWORKERS. The production nodes run in this process, each on a virtual core (`VirtualCores`), with 16
requests in flight for each node and values of 100 bytes. What idle nodes send and spend is subtracted.

The busiest node limits a cluster. So the speed-up is that node's processor time for a request in the first shape,
divided by the same in a later one. RocksDB and HTTP's parser are left out, and the kernel is a constant for each frame.
`real_counts.py` checks the counts.

Nodes that take turns on one real core push each other out of its caches, which doubles their times at 48. So a smaller
shape runs in as many independent copies as make 48 nodes. Larger shapes are at a disadvantage.
"""

import argparse
import gc
import importlib
import statistics
from collections import defaultdict
from functools import partial
from math import ceil
from pathlib import Path
from typing import NamedTuple

from benchmarks.scaling.hosts import Shape, parse_shapes
from benchmarks.scaling.simulated_hosts import SimulatedHosts, Usage
from benchmarks.scaling.workloads import SETTLE_MS, WORKLOADS, Application, Workload, by_cluster, load, prepare
from benchmarks.shared.local_nodes import say, say_table
from quorate.node.common.health.distance import WATCH_INTERVAL_MS

CLIENTS_PER_NODE = 16
REQUESTS_PER_CLIENT = 12
NODES_MIN = 48
DEFERRED_WORK_MS = 100
PLOT_LABELS = {
    "SET": "SET",
    "GET": "GET",
    "none SET": "SET, conflicts=none",
    "none GET": "GET, conflicts=none",
    "SET at a host": "SET at a host's address",
    "PutItem": "PutItem",
    "16 databases": "SET in 16 databases",
    "Celery job": "Celery job in one database",
}


class Cost(NamedTuple):
    """The cost of one request."""

    messages: float
    frames: float
    total_us: float
    busiest_us: float
    commonest_messages: str


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--shapes", type=parse_shapes, default="3x1,3x4,3x16,6x16", help="separated by commas")
    parser.add_argument("--only", default=",".join(WORKLOADS), help="kinds of requests (default: %(default)s)")
    parser.add_argument("--plot", type=Path, help="an SVG or PNG file; needs matplotlib")
    options = parser.parse_args()
    costs: defaultdict[str, list[Cost]] = defaultdict(list)
    gc.disable()  # A collection of all nodes' objects would count as one node's work.
    for shape in options.shapes:
        for kind, names in by_cluster(options.only.split(",")).items():
            for name, cost in measure_all(shape, kind, names).items():
                costs[name].append(cost)
            gc.collect()
    report(options.shapes, costs)
    if options.plot:
        plot(options.shapes, costs, options.plot)


def measure_all(shape: Shape, kind: tuple[bool, str], names: list[str]) -> dict[str, Cost]:
    first = SimulatedHosts(shape, *kind)
    copies = [first, *[SimulatedHosts(shape, *kind, beside=first) for _ in range(NODES_MIN // shape.members - 1)]]
    first.wait(SETTLE_MS)
    applications = list(map(Application, copies))
    costs = {}
    for name in names:
        workload = WORKLOADS[name]
        clients = workload.clients or CLIENTS_PER_NODE * shape.members
        loaded = applications[:1] if workload.clients else applications
        cost = measure(loaded, workload, REQUESTS_PER_CLIENT * clients, clients)
        say(f"{shape!s:5} {name:18} {cost.total_us:6.0f} µs  {cost.commonest_messages}")
        costs[name] = cost
    return costs


def measure(applications: list[Application], workload: Workload, requests: int, clients: int) -> Cost:
    hosts = applications[0].hosts
    assert isinstance(hosts, SimulatedHosts)
    prepare(applications, workload)
    load(applications, workload, requests // 3, clients)
    hosts.settle()
    idle = hosts.usage_of(partial(hosts.wait, 1_000))

    def work() -> None:
        load(applications, workload, requests, clients)
        hosts.wait(DEFERRED_WORK_MS)

    busy = hosts.usage_of(work)
    idle_us = statistics.median(idle.used_us) * busy.duration_s
    used_us = [max(0.0, one - idle_us) / requests for one in busy.used_us]
    background = idle.messages.total() * busy.duration_s + count_distance_messages(busy, hosts.shape)
    return Cost(
        messages=max(0.0, busy.messages.total() - background) / requests,
        frames=max(0.0, busy.frames - idle.frames * busy.duration_s) / requests,
        total_us=sum(used_us) / len(applications),
        busiest_us=max(used_us),
        commonest_messages=", ".join(f"{count / requests:.2f} {kind}" for kind, count in busy.messages.most_common(5)),
    )


def count_distance_messages(busy: Usage, shape: Shape) -> int:
    """A node with work pings one host in each interval, however many requests it serves. Further pings count."""
    pings_max = shape.members * ceil(1000 * busy.duration_s / WATCH_INTERVAL_MS)
    return min(busy.messages["Probe"], pings_max) + min(busy.messages["ProbeReply"], pings_max)


def speed_ups(row: list[Cost]) -> list[float]:
    return [row[0].busiest_us / cost.busiest_us for cost in row]


def report(shapes: list[Shape], costs: dict[str, list[Cost]]) -> None:
    rows = [
        [
            name,
            " / ".join(f"{cost.messages:.1f}" for cost in row),
            " / ".join(f"{cost.total_us:.0f}" for cost in row),
            " / ".join(f"{100 * cost.busiest_us / cost.total_us:.1f}" for cost in row),
            " / ".join(f"{factor:.1f}" for factor in speed_ups(row)),
        ]
        for name, row in costs.items()
    ]
    say_table([" / ".join(map(str, shapes)), "messages", "µs of all nodes", "busiest node, %", "speed-up"], rows)


def plot(shapes: list[Shape], costs: dict[str, list[Cost]], path: Path) -> None:
    figure = importlib.import_module("matplotlib.figure").Figure(figsize=(8, 4), layout="constrained")
    axes = figure.subplots()
    members = [shape.members for shape in shapes]
    axes.plot(members, [count / members[0] for count in members], color="grey", linestyle="--", label="ideal")
    for name, marker in zip(PLOT_LABELS, "osD^vPX*", strict=True):
        if name in costs:
            axes.plot(members, speed_ups(costs[name]), marker=marker, markersize=4, label=PLOT_LABELS[name])
    axes.set(xlabel="hosts x workers", ylabel="simulated speed-up", ylim=0)
    axes.set_xticks(members, list(map(str, shapes)))
    axes.grid(color="#d8dee4", linewidth=0.6)
    axes.legend(frameon=False)
    figure.savefig(path, dpi=110)


if __name__ == "__main__":
    main()
