"""Databases on hosts with workers in the simulator, while the members change."""

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.runner.coverage import idle_reason
from quorate_testing.sim.workers.run import WorkerSimulation
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(seconds=5)


@pytest.mark.parametrize("seed", tiers([1, 6], default=1))
@pytest.mark.extended
def test_databases_stay_linearizable_while_hosts_and_workers_change(seed: int) -> None:
    outcome = WorkerSimulation(seed, OPTIONS).run()
    assert outcome.violations == []
    assert not idle_reason(outcome, OPTIONS)
    assert any(name.startswith("membership") and name.endswith("finished") for name in outcome.reached)


@pytest.mark.slow
def test_the_workers_workload_is_deterministic() -> None:
    assert WorkerSimulation(1, OPTIONS).run() == WorkerSimulation(1, OPTIONS).run()
