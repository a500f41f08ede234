"""Copies of all data directories were started for staging, and merged into the production cluster.

The copies have the identity, the secret and the addresses of the original nodes. Whichever reached a production node
took the place of its original there, and brought what had been written to the staging cluster.

A copy whose original is connected is refused, and ends. Copies that have met each other first are
refused as well while an original is away: stores of one member that were alive side by side belong to two clusters.
With real processes, and how copies become a cluster of their own: `tests/integration/test_detach.py`.
"""

from __future__ import annotations

import pytest

from tests.unit.small_cluster import SmallCluster


def copies(production: SmallCluster, *started: int) -> SmallCluster:
    """Copies of all disks, of which these are started."""
    staging = SmallCluster()
    for number in (1, 2, 3):
        staging.kill(number)
        staging.engines[number].data = dict(production.engines[number].data)
    for ports in staging.ports.values():
        ports.skew_ms += int(production.world.now_ms)
    for number in started:
        staging.join(number)
    return staging


def refused(host: SmallCluster, number: int, guest: SmallCluster, member: int) -> str:
    """Why node `number` of one cluster refuses `member` of the other, which has found its address."""
    node = guest.nodes[member]
    return host.nodes[number].on_greeting(member, node.incarnation, node.greet(number))


@pytest.mark.parametrize("started", [(1, 2, 3), (1, 3), (1, 2), (1,)])
@pytest.mark.parametrize("away_ms", [5_000.0, 120_000.0])
def test_a_copy_that_has_run_elsewhere_does_not_take_the_place_of_its_original(
    started: tuple[int, ...], away_ms: float
) -> None:
    """n1 is down for maintenance when its copy finds the way to production."""
    production = SmallCluster()
    production.world.run(20_000)
    staging = copies(production, *started)
    for cluster in (production, staging):
        cluster.world.run(60_000)
    production.kill(1)
    for cluster in (production, staging):
        cluster.world.run(away_ms)
    for number in (2, 3):
        assert "belongs to a copy of the cluster" in refused(production, number, staging, 1)
        assert "`quorate detach`" in refused(production, number, staging, 1)
    production.join(1)
    production.world.run(1_000)
    assert production.linked(1, 2) and production.linked(1, 3), "the original is let in"


def test_nor_do_copies_that_were_started_while_production_was_down() -> None:
    production = SmallCluster()
    production.world.run(60_000)
    for number in (1, 2, 3):
        production.kill(number)
    staging = copies(production, 1, 2, 3)
    for cluster in (production, staging):
        cluster.world.run(60_000)
    for number in (2, 3):
        production.join(number)
    for cluster in (production, staging):
        cluster.world.run(20_000)
    for number in (2, 3):
        assert "belongs to a copy of the cluster" in refused(production, number, staging, 1)
    production.join(1)
    production.world.run(1_000)
    assert production.linked(1, 2) and production.linked(1, 3)


def test_a_node_that_is_restored_from_a_copy_is_let_in() -> None:
    """Its original is gone, and nobody has met it elsewhere."""
    production = SmallCluster()
    production.world.run(60_000)
    copy = dict(production.engines[1].data)
    production.world.run(60_000)
    production.kill(1)
    production.world.run(60_000)
    production.engines[1].data = copy
    production.join(1)
    production.world.run(1_000)
    assert production.linked(1, 2) and production.linked(1, 3)
