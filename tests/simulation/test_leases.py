"""Reads under a leader's lease in the simulator."""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(workload="leases", seconds=8, nodes=4, regions=1, faults=("pause", "clock jump", "reordering"))


@pytest.mark.parametrize("seed", tiers([1, 2, 3, 4], default=1))
@pytest.mark.extended
def test_reads_stay_linearizable_while_leaseholders_are_replaced(seed: int) -> None:
    outcome = run(seed, OPTIONS)
    assert outcome.violations == []
    assert sum(count for name, count in outcome.operations.items() if name.startswith("leaseholders")) >= 2


@pytest.mark.slow
def test_the_leases_workload_is_deterministic() -> None:
    assert run(7, OPTIONS) == run(7, OPTIONS)
