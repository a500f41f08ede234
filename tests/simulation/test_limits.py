"""Quotas and eviction in the simulator."""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(workload="limits", seconds=10)


@pytest.mark.parametrize("seed", tiers([1, 2, 3, 4], default=1))
@pytest.mark.extended
def test_the_limits_workload_passes_its_checks(seed: int) -> None:
    outcome = run(seed, OPTIONS)
    assert outcome.violations == []
    assert outcome.operations["evictions judged"] and outcome.operations["refusals judged"]
    assert outcome.operations["victims judged"]


@pytest.mark.slow
def test_the_limits_workload_is_deterministic() -> None:
    assert run(7, OPTIONS) == run(7, OPTIONS)
