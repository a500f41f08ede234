"""One faulty host at a time in the simulator: every reply equals a single Redis's."""

import pytest

from quorate_testing.sim.run import SimOptions, run
from quorate_testing.sim.runner.coverage import idle_reason
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(workload="one-fault", seconds=10)


@pytest.mark.extended
@pytest.mark.parametrize("seed", tiers([9, 17, *range(100, 120)], default=2))
def test_one_faulty_host_changes_no_reply(seed):
    outcome = run(seed, OPTIONS)
    assert outcome.violations == []
    assert not idle_reason(outcome, OPTIONS)


@pytest.mark.extended
@pytest.mark.parametrize("seed", tiers(range(1, 8), default=1))
def test_the_last_host_accepts_carts_and_loses_none(seed):
    options = SimOptions(workload="last-host", seconds=8)
    outcome = run(seed, options)
    assert outcome.violations == []
    assert not idle_reason(outcome, options)


@pytest.mark.slow
def test_the_one_fault_workload_is_deterministic():
    assert run(1, OPTIONS) == run(1, OPTIONS)


@pytest.mark.extended
@pytest.mark.parametrize("seed", tiers(range(1, 21), default=1))
def test_no_two_clients_get_the_same_claim(seed):
    outcome = run(seed, SimOptions(workload="claims", seconds=6))
    assert outcome.violations == []
    assert outcome.operations["right"] and outcome.operations["written in a partition"]


@pytest.mark.extended
@pytest.mark.parametrize("seed", tiers(range(1, 11), default=1))
def test_an_always_writable_lock_has_one_holder(seed):
    outcome = run(seed, SimOptions(workload="locks", seconds=4))
    assert outcome.violations == []
    assert outcome.operations["taken"] > 10


@pytest.mark.extended
@pytest.mark.parametrize("seed", tiers(range(1, 11), default=1))
def test_each_side_of_a_partition_serves_what_the_guarantees_promise(seed):
    options = SimOptions(workload="sides", seconds=6)
    outcome = run(seed, options)
    assert outcome.violations == []
    assert not idle_reason(outcome, options)
