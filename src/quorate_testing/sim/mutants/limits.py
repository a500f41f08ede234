"""Planted bugs in quotas and eviction."""

from typing import Any, Final

from quorate.metadata.size_limits import SizeLimit
from quorate.node.common.limits import eviction_shares, limit_survey, quotas
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.limits.judge import CHECK_NAME
from quorate_testing.sim.limits.victims import VICTIMS_CHECK_NAME
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

WITHOUT_FAULTS: Final = SimOptions(workload="limits", seconds=15, nodes=3, faults=())
WITH_OUTAGES: Final = SimOptions(workload="limits", seconds=30, nodes=3, faults=("one down",))
SIX_NODES: Final = SimOptions(workload="limits", seconds=1, nodes=6, faults=())
WHY_THESE_OPTIONS: Final = "only this workload sets limits"


@mutant("`maxmemory` evicts from 90% of its size.", (CHECK_NAME,), WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def maxmemory_evicts_early(patches: Patches) -> None:
    patches.replace(SizeLimit, "eviction_mark_bytes", property(lambda limit: int(0.9 * limit.size_bytes)))


@mutant(
    "The first replica's counters stand for all, even if it has missed deletes.",
    (CHECK_NAME,),
    WITH_OUTAGES,
    WHY_THESE_OPTIONS,
)
def one_replica_decides_the_size(patches: Patches) -> None:
    def compare_replicas(counts: limit_survey.Counts, abstentions: Any, *more: Any) -> Any:
        for replicas, by_member in counts.items():
            first = next((one for one in replicas if one in abstentions), 0)
            counts[replicas] = dict.fromkeys(replicas, by_member.get(first, (0, 0)))
        return genuine(counts, abstentions, *more)

    genuine = patches.replace(limit_survey, "compare_replicas", compare_replicas)


@mutant("Each node evicts its share, however fresh its keys are.", (VICTIMS_CHECK_NAME,), SIX_NODES, WHY_THESE_OPTIONS)
def each_node_evicts_its_share(patches: Patches) -> None:
    patches.replace(quotas, "share_by_rank", lambda measure, *_: eviction_shares.share_by_size(measure))
