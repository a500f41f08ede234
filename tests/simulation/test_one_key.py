"""MULTIs and scripts on one always-writable key in the simulator."""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.one_key.sides import MAJORITY, MINORITY, NO_REPLICA
from quorate_testing.sim.run import run
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(workload="one-key", seconds=10)


@pytest.mark.parametrize("seed", tiers([1, 2, 3, 4], default=1))
@pytest.mark.extended
def test_key_transactions_stay_atomic_under_faults(seed: int) -> None:
    outcome = run(seed, OPTIONS)
    assert outcome.violations == []
    assert outcome.operations["hashes judged"] and outcome.operations["collect ok"]


@pytest.mark.slow
def test_key_transactions_succeed_on_every_kind_of_side() -> None:
    """In some seeds, the faults leave no side that can write without a replica."""
    options = SimOptions(workload="one-key", seconds=5, nodes=5, regions=1, faults=("partition",))
    unreached = {f"probe with {side} ok" for side in (NO_REPLICA, MINORITY, MAJORITY)}
    for seed in range(1, 9):
        outcome = run(seed, options)
        assert outcome.violations == []
        unreached -= outcome.operations.keys()
        if not unreached:
            break
    assert not unreached


@pytest.mark.slow
def test_the_one_key_workload_is_deterministic() -> None:
    assert run(7, OPTIONS) == run(7, OPTIONS)
