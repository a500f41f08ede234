"""Sick and far hosts in the simulator: the healthy hosts keep serving in time."""

import pytest

from quorate_testing.sim.one_fault.sick_hosts import FLAPPING_HOST, SickHostSimulation
from quorate_testing.sim.run import SimOptions, run


@pytest.mark.slow
@pytest.mark.parametrize("kind", SickHostSimulation.fault_kinds)
def test_the_healthy_hosts_keep_serving_in_time(kind):
    outcome = run(2, SimOptions(workload="sick-host", seconds=1, faults=(kind,)))
    assert outcome.violations == []
    assert outcome.faults and (kind == FLAPPING_HOST or outcome.operations["probes judged"] > 10)
