"""Planted bugs in changes of a bucket's n, r, w and conflicts, and in the copies that are added as a cluster grows."""

from typing import Any, Final

from msgspec.structs import replace

from quorate.dynamo.ring.view import BucketView
from quorate.dynamo.write_flags import FLAG_LAST_WRITE_WINS
from quorate.metadata.plans import advance, succession
from quorate.metadata.view import NodeView
from quorate.node.admin.buckets import bucket_changes
from quorate.node.common.ring import decisions
from quorate.node.upkeep.repair.handoff import NodeHandoff
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import MEMBERSHIP, PROPERTIES
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

ONLY_BUCKET_CHANGES: Final = SimOptions(seconds=20, faults=(PROPERTIES,))
_WHY_THESE_OPTIONS: Final = "a bucket must change while clients use it, which half of the seeds do"


@mutant(
    "n, r and w of a bucket change without stages.",
    (Check.STALE_READ, Check.HANDOVER, Check.LOST_WRITE),
    ONLY_BUCKET_CHANGES,
    _WHY_THESE_OPTIONS,
)
def quorums_change_without_stages(patches: Patches) -> None:
    def with_buckets(present: Any, table: Any) -> Any:
        return replace(present, ring=replace(present.ring, version=present.ring.version + 1), buckets=table)

    patches.replace(bucket_changes, "with_buckets", with_buckets)
    patches.replace(decisions, "check_succession", lambda before, after: None)


@mutant(
    "When n, r or w change, only new replicas are filled, and not those that may have missed a write.",
    (Check.STALE_READ, Check.HANDOVER, Check.LOST_WRITE),
    SimOptions(seconds=20, faults=(PROPERTIES, "isolate", "partition", "slow link", "kill")),
    "a replica must miss a write while the bucket changes",
    unseen_because="hints usually fill the replica before the plan ends; a scenario covers it",
)
def replicas_that_stay_are_not_filled(patches: Patches) -> None:
    def unfilled(pair: Any, whole: Any, spared: Any, quorums: Any) -> Any:
        return [number for number in pair[1] if number not in pair[0] and number not in whole]

    patches.replace(advance, "_unfilled_replicas", unfilled)


@mutant(
    "While w changes, writes wait only for the old w.",
    (Check.STALE_READ, Check.HANDOVER),
    SimOptions(seconds=20, faults=(PROPERTIES, "isolate", "partition", "slow link", "slow node")),
    "a replica must miss a write while the bucket changes",
    unseen_because="few seeds raise w and lose a write between the copy and the end of the plan; a scenario covers it",
)
def writes_go_by_the_w_before(patches: Patches) -> None:
    def init(self: Any, properties: Any, quorum: Any, read: Any, placements: Any) -> None:
        genuine(self, properties, quorum, read, placements)
        self.w = quorum.before.w
        self.w_of_sides = (self.w, self.w)

    genuine = patches.replace(BucketView, "__init__", init)


@mutant(
    "A cluster that grows from one node keeps one copy of everything.",
    (Check.PLACEMENT,),
    SimOptions(seconds=20, faults=(MEMBERSHIP, PROPERTIES)),
    "the cluster must start as one node and grow",
)
def joins_bring_no_copies(patches: Patches) -> None:
    patches.replace(succession, "copies_for", lambda hosts: 1)


@mutant(
    "A node keeps dropping siblings after the bucket has changed from lww to siblings.",
    (Check.LOST_WRITE,),
    ONLY_BUCKET_CHANGES,
    _WHY_THESE_OPTIONS,
)
def nodes_never_keep_siblings_again(patches: Patches) -> None:
    def take_over(self: Any, metadata: Any) -> None:
        before = vars(self).get("_views", {})
        genuine(self, metadata)
        for name, view in self._views.items():
            if name in before and before[name].last_write_wins:
                view.last_write_wins = True
                view.flags |= FLAG_LAST_WRITE_WINS

    genuine = patches.replace(NodeView, "take_over", take_over)


@mutant(
    "A hint is delivered with an outdated setting of `conflicts`.",
    (Check.LOST_WRITE,),
    ONLY_BUCKET_CHANGES,
    "a bucket must change while a hint waits",
    "the replica must get later values and the bucket must change while a hint waits; a scenario covers it",
)
def hints_go_by_what_the_bucket_was(patches: Patches) -> None:
    def message(self: Any, number: int, member: int, key: bytes, hint: Any, timeout_ms: int) -> Any:
        return replace(genuine(self, number, member, key, hint, timeout_ms), flags=hint.flags)

    genuine = patches.replace(NodeHandoff, "_message", message)
