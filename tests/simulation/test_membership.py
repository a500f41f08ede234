"""Membership changes under faults, on fixed seeds. For planted bugs, see `test_mutants`."""

import pytest

from quorate_testing.sim.base.fault_kinds import MEMBERSHIP
from quorate_testing.sim.cluster.cluster import add_counts
from quorate_testing.sim.run import SimOptions, run
from quorate_testing.sim.runner.batch import replay_command

MEMBERSHIP_ONLY = SimOptions(seconds=20, faults=(MEMBERSHIP,))
WITH_OTHER_FAULTS = SimOptions(
    seconds=20, faults=(MEMBERSHIP, "kill", "power", "wipe", "partition", "isolate", "pause", "restart", "slow disk")
)


@pytest.mark.slow
@pytest.mark.timeout(900)  # 28 simulations, on a machine that may be busy.
def test_membership_changes_lose_no_data() -> None:
    reached: dict[str, int] = {}
    for options, seeds in ((MEMBERSHIP_ONLY, 20), (WITH_OTHER_FAULTS, 8)):
        for seed in range(seeds):
            outcome = run(seed, options)
            assert outcome.violations == [], replay_command(seed, options)
            add_counts(reached, outcome.reached)
    for kind in ("join", "leave", "replace", "weight"):
        assert reached[f"membership: {kind} finished"] > 0, reached
    assert reached["membership: departure in good order"] > 0
    assert reached["requests_begun_again"] > 0 and reached["requests_parked"] > 0
