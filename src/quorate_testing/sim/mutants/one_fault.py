"""Planted bugs that let one faulty host change an answer."""

from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.node.available.plain.put import ExtendedPut
from quorate.node.common.health.distance import Distance
from quorate.node.common.peers.indirect_requests import IndirectRequests
from quorate.node.common.peers.outages import Outages
from quorate.values.crdt.claims import Rivals
from quorate.values.plain import second_round
from quorate.values.versions import algebra
from quorate_testing.sim.base.fault_kinds import SLOW_DISK
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.one_fault import claims
from quorate_testing.sim.one_fault.clients import CHECK_NAME
from quorate_testing.sim.one_fault.sick_hosts import FAR_HOST, FLAPPING_HOST, IN_TIME_CHECK, STEADY_LEAD_CHECK

_PAUSES = SimOptions(workload="one-fault", seconds=20, faults=("pause",), durability="os")
_CUTS = SimOptions(workload="one-fault", seconds=20, faults=("isolate",), durability="os")
_LOSSES = SimOptions(workload="one-fault", seconds=10, faults=("loss",), durability="os")
_RACES = SimOptions(workload="claims", seconds=20, faults=("pause", "loss", "flap"))
_FAR_HOST = SimOptions(workload="sick-host", seconds=2, faults=(FAR_HOST,))
_FLAPPING_HOST = SimOptions(workload="sick-host", seconds=2, faults=(FLAPPING_HOST,))
_SLOW_DISKS = SimOptions(workload="sick-host", seconds=4, faults=(SLOW_DISK,))
_WHY_SICK = "only there must the healthy hosts answer in time, and the leads stay where they are"
_WHY_RACES = "only there do clients race for the same replies while a majority is reachable"
_WHY = "the other workloads allow what several faults can cause"


@mutant("A host that returns takes its own fault for a partition, and counts fallbacks.", (CHECK_NAME,), _PAUSES, _WHY)
def a_returning_host_counts_fallbacks(patches: Patches) -> None:
    patches.replace(Outages, "has_doubts", lambda self: False)
    a_lossy_host_counts_fallbacks(patches)  # Otherwise its indirect requests would hide the bug.


@mutant(
    "A late first attempt at a SET replaces its repeat, and so undoes an EXPIRE.",
    (CHECK_NAME,),
    _PAUSES,
    _WHY,
    unseen_because="a replica drops a repeated write, unless it cannot see the delay; a scenario covers that",
)
def a_late_set_replaces_its_repeat(patches: Patches) -> None:
    patches.replace(second_round, "_has_overtaken", lambda other, own: False)
    patches.replace(algebra, "is_retry_of", lambda sibling, attempt: False)


@mutant("The workers of a host that is cut off make up a read quorum.", (CHECK_NAME,), _CUTS, _WHY)
def a_host_is_its_own_fallback(patches: Patches) -> None:
    patches.replace(GetOperation, "_lacks_hosts", lambda self: False)


@mutant("A host that loses packets takes silent replicas for a partition.", (CHECK_NAME,), _LOSSES, _WHY)
def a_lossy_host_counts_fallbacks(patches: Patches) -> None:
    patches.replace(IndirectRequests, "is_confirmed_gone", lambda self, member, began_ms: True)


@mutant("A claim gets its reply although a replica holds a rival.", (claims.CHECK_NAME,), _RACES, _WHY_RACES)
def a_claim_ignores_its_rivals(patches: Patches) -> None:
    patches.replace(Rivals, "_is_unseen", lambda self, actor, counter: False)


@mutant("A far host keeps its leads, and still coordinates.", (IN_TIME_CHECK,), _FAR_HOST, _WHY_SICK)
def a_far_host_keeps_its_roles(patches: Patches) -> None:
    async def never_far(self: Distance, own: object) -> bool:
        return False

    patches.replace(Distance, "_compare", never_far)


@mutant("A put does not wait for acknowledgements after its default limit.", (IN_TIME_CHECK,), _SLOW_DISKS, _WHY_SICK)
def a_late_acknowledgement_is_discarded(patches: Patches) -> None:
    patches.replace(ExtendedPut, "_may_wait", lambda self: False)


@mutant("A flapping host takes its leads back each time.", (STEADY_LEAD_CHECK,), _FLAPPING_HOST, _WHY_SICK)
def a_flapping_host_takes_its_leads_back(patches: Patches) -> None:
    patches.replace(Peers, "is_fit_to_lead", lambda self, member: member not in self.detector.demoted)
