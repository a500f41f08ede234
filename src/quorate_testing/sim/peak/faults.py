"""The fault of one host during the peak."""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.cluster.cluster import Cluster

LENGTHS_MS: Final = (100, 300, 600, 1_000, 2_000, 3_000)
"""These lie on both sides of the timers for stalls, silent peers and takeovers."""


def inject(cluster: Cluster, rng: SeededRng, kind: str, workers: list[int], length_ms: int) -> None:
    """Begin a fault of the host that has these `workers`, and schedule its end."""
    loop = cluster.loop
    ends: list[Callable[[], None]] = []
    links = [link for pair, link in cluster.network.links.items() if (pair[0] in workers) != (pair[1] in workers)]
    if kind in ("loss", "slow link"):
        loss = rng.choice((0.02, 0.1, 0.3))
        delay_ms = rng.choice((5, 30, 150))
        for link in links:
            if kind == "loss":
                link.loss = loss
            else:
                link.set_delay(delay_ms, delay_ms)
            ends.append(link.recover)
    for number in workers:
        machine = cluster.machines[number]
        assert machine.process is not None
        if kind == "pause":
            machine.process.pause(loop.now_us + 1000 * length_ms)
            cluster.network.process_paused(number, loop.now_us + 1000 * length_ms)
        elif kind == "kill":
            cluster.kill(number)
            ends.append(partial(cluster.start, number))
        elif kind == "slow disk":
            machine.disk.sync_mean_ms = rng.choice((20, 100, 500))
            ends.append(machine.disk.recover)
    for end in ends:
        loop.after_ms(length_ms, end)
