"""Every workload passes under faults of whole hosts."""

import pytest

from quorate_testing.sim.base.fault_kinds import BLACKOUT, LOST_HOST, REBOOT_TWO, SLOW_HOST
from quorate_testing.sim.run import SimOptions, run
from quorate_testing.sim.runner.coverage import idle_reason

SEEDS = range(1, 21)
WORKLOADS = ("storage", "mixed", "transactions", "buckets", "tables")


def run_until_it_occurs(what, options):
    """Run seeds until one injects the fault `what` under load. Every run must pass."""
    for seed in SEEDS:
        outcome = run(seed, options)
        assert outcome.violations == [], f"seed {seed}"
        if what in outcome.faults and not idle_reason(outcome, options):
            return
    pytest.fail(f"no run with a load had '{what}'")


@pytest.mark.extended
@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("workload", "kind"), [(workload, kind) for workload in WORKLOADS for kind in (BLACKOUT, REBOOT_TWO, SLOW_HOST)]
)
def test_each_host_fault_occurs_and_causes_no_violation(workload, kind):
    seconds = 30 if workload == "mixed" else 8
    run_until_it_occurs(kind, SimOptions(workload=workload, seconds=seconds, regions=1, faults=(kind,)))


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["storage", "transactions", "tables"])
def test_wiping_all_disks_of_one_host_causes_no_violation(workload):
    run_until_it_occurs("disks of workers lost", SimOptions(workload=workload, seconds=8, nodes=6, faults=(LOST_HOST,)))
