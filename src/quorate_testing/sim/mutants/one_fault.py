"""Planted bugs that let one faulty host change an answer."""

from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.node.common.peers.indirect_requests import IndirectRequests
from quorate.node.common.peers.outages import Outages
from quorate.values.crdt.claims import Rivals
from quorate.values.plain import second_round
from quorate.values.versions import algebra
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.one_fault import claims
from quorate_testing.sim.one_fault.clients import CHECK_NAME

_PAUSES = SimOptions(workload="one-fault", seconds=20, faults=("pause",))
_CUTS = SimOptions(workload="one-fault", seconds=20, faults=("isolate",))
_LOSSES = SimOptions(workload="one-fault", seconds=10, faults=("loss",))
_RACES = SimOptions(workload="claims", seconds=20, faults=("pause", "loss", "flap"))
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
