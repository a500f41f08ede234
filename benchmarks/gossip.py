"""What gossip costs and how fast it is, against the number of nodes.

    PYTHONPATH=. python benchmarks/gossip.py [--changes 20]

No sockets and no clocks: the production code for gossip, rounds in a seeded order, every message encoded and counted.
In a round each node talks with one other. The same arguments give the same figures everywhere.
"""

from __future__ import annotations

import argparse
import sys
from typing import NamedTuple

from msgspec.structs import replace
from tests.unit.gossip_cluster import RING, GossipCluster

SIZES = (4, 8, 16, 32, 64, 128, 256)
LOSS = 0.2


class Figures(NamedTuple):
    """Means over all changes; rounds until the last node knows, bytes for each node."""

    nodes: int
    state_rounds: float
    ring_rounds: float
    ring_rounds_most: int
    quiet_bytes: float
    """Of a round in which nothing is new."""
    change_bytes: float
    """That one change costs in all, beyond what the quiet rounds would have."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--changes", type=int, default=20)
    options = parser.parse_args()
    healthy = [measure(size, 0.0, options.changes) for size in SIZES]
    lossy = [measure(size, LOSS, options.changes) for size in SIZES]
    write_table(healthy, lossy)


def measure(size: int, loss: float, changes: int) -> Figures:
    cluster = GossipCluster(size, seed=size)
    cluster.rounds_until_agreed()
    cluster.bytes = 0
    cluster.round()
    quiet_bytes = cluster.bytes / size
    cluster.loss = loss
    state_rounds, ring_rounds, change_bytes = [], [], []
    for change in range(changes):
        number, rank = 1 + cluster.rng.below(size), (0, 2 + change)
        gossip = cluster.nodes[number]
        cluster.bytes = 0
        gossip.announce(replace(gossip.own.facts, confirmed=rank))
        own = gossip.own
        state_rounds.append(cluster.rounds_until(lambda other: other.table.state(number) == own))  # noqa: B023
        change_bytes.append(cluster.bytes / size - state_rounds[-1] * quiet_bytes)
        cluster.rings[rank] = cluster.rings[RING]
        gossip.set_ring(rank, cluster.rings[rank])
        ring_rounds.append(cluster.rounds_until(lambda other: other.ring == rank))  # noqa: B023
    return Figures(
        size, mean(state_rounds), mean(ring_rounds), max(ring_rounds), quiet_bytes, max(0.0, mean(change_bytes))
    )


def mean(values: list[int] | list[float]) -> float:
    return sum(values) / len(values)


def write_table(healthy: list[Figures], lossy: list[Figures]) -> None:
    say("| nodes | rounds: a state | a ring (most) | with 20% loss: a state | a ring (most) | quiet round | a change |")
    say("|---|---|---|---|---|---|---|")
    for well, ill in zip(healthy, lossy, strict=True):
        say(
            f"| {well.nodes} | {well.state_rounds:.1f} | {well.ring_rounds:.1f} ({well.ring_rounds_most}) "
            f"| {ill.state_rounds:.1f} | {ill.ring_rounds:.1f} ({ill.ring_rounds_most}) "
            f"| {well.quiet_bytes:.0f} B | {well.change_bytes:.0f} B |"
        )


def say(line: str) -> None:
    sys.stdout.write(line + "\n")


if __name__ == "__main__":
    main()
