"""Planted bugs in reads under a leader's lease."""

from collections.abc import Container
from typing import Final

from quorate.replica.consensus.lease_grants import LeaseGrants
from quorate.values.consensus.read_leases import ReadLease
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.leases.clients import CHECK_NAME
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

EPISODES: Final = SimOptions(workload="leases", seconds=10, nodes=3, regions=1, faults=())
REMOVAL: Final = SimOptions(workload="leases", seconds=1, nodes=5, regions=1, faults=())
WHY_THESE_OPTIONS: Final = "only this workload keeps reading at a leader that has just been replaced"


@mutant("A new leader writes while the former one still has its lease.", (CHECK_NAME,), EPISODES, WHY_THESE_OPTIONS)
def a_new_leader_waits_for_no_lease(patches: Patches) -> None:
    patches.replace(LeaseGrants, "binds_until_ms", lambda self, voters, resigned: 0.0)


@mutant("Voters ignore the lease of a leader that was removed as lost.", (CHECK_NAME,), REMOVAL, WHY_THESE_OPTIONS)
def a_lease_outlasts_a_change_of_members(patches: Patches) -> None:
    def binds_until_ms(self: LeaseGrants, voters: tuple[int, ...], resigned: Container[int]) -> float:
        ignored = [voter for voter in voters if voter in resigned or voter in self._view.ring.stopped]
        return float(genuine(self, voters, ignored))

    genuine = patches.replace(LeaseGrants, "binds_until_ms", binds_until_ms)


@mutant("A lease ignores the time for which its machine was suspended.", (CHECK_NAME,), EPISODES, WHY_THESE_OPTIONS)
def a_lease_trusts_the_monotonic_clock(patches: Patches) -> None:
    patches.replace(ReadLease, "is_valid", lambda self: self._clock.monotonic_ms() < self.ends_ms)
