"""Wrong and stopped clocks in the simulator."""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(workload="clocks", seconds=15)


@pytest.mark.parametrize("seed", tiers([1, 2, 3, 4], default=1))
@pytest.mark.extended
def test_one_wrong_clock_changes_no_answer(seed: int) -> None:
    outcome = run(seed, OPTIONS)
    assert outcome.violations == []
    assert sum(outcome.faults.values()) >= 2 and outcome.operations["GET ok"] > 50 and outcome.operations["SET ok"] > 50


@pytest.mark.slow
def test_the_clocks_workload_is_deterministic() -> None:
    assert run(7, OPTIONS) == run(7, OPTIONS)
