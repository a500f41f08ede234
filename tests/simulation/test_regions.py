"""Clusters in several regions: fixed seeds, and scenarios that regions must survive."""

import pytest

from quorate_testing.sim.base.fault_kinds import ALL_SET_BACK
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run
from quorate_testing.sim.runner.replay import replay_command
from tests.simulation.tiers import tiers

SEEDS = range(1, 9)


@pytest.mark.parametrize("seed", tiers(SEEDS, extended=1))
def test_simulations_with_several_regions_find_no_violation(seed: int) -> None:
    options = SimOptions(seconds=12, regions=2 + seed % 2)
    outcome = run(seed, options)
    assert outcome.violations == [], replay_command(seed, options)
    assert outcome.operations.get("put ok", 0) > 5, "the clients got something done"


@pytest.mark.slow
def test_a_cluster_recovers_after_all_its_regions_are_restored_from_snapshots() -> None:
    """After the restore, every region lacks some data. The regions must not wait for each other forever."""
    options = SimOptions(seconds=12, regions=2, faults=(ALL_SET_BACK,))
    outcome = run(2, options)
    assert outcome.faults.get("restored") and outcome.violations == [], replay_command(2, options)
