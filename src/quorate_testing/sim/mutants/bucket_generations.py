"""Planted bugs in deleting, loading and rolling back buckets."""

from collections import Counter
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.keyspace import bucket_name
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.store.merkle import Forest
from quorate.dynamo.versions.actor import make_actor, member_of
from quorate.metadata import undo
from quorate.metadata.bucket_epochs import BucketEpochs
from quorate.metadata.view import NodeView
from quorate.node.admin.buckets import epoch_changes
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.upkeep.buckets import late_writes
from quorate.node.upkeep.buckets.dropped_buckets import DroppedBuckets
from quorate.node.upkeep.buckets.vacant_buckets import VacantBuckets
from quorate.replica.late_write_rules import LoneSpan
from quorate.replica.lone_spans import LoneSpans
from quorate.replica.range_removal import RangeRemoval
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

WITHOUT_FAULTS: Final = SimOptions(workload="buckets", seconds=12, faults=())
WITH_PAUSES: Final = SimOptions(workload="buckets", seconds=18, faults=("pause", "isolate", "kill"))
PARTITIONED: Final = SimOptions(workload="buckets", seconds=9, faults=("partition",), nodes=3)
PARTITIONED_FIVE_NODES: Final = replace(PARTITIONED, nodes=5)
WHY_THESE_OPTIONS: Final = "only this workload replaces buckets"
WHY_UNDETECTED: Final = "a request must reach a node just before that learns of a swap; a scenario covers it"


@mutant(
    "A read that learns of a newer ring stays in its retired bucket epoch.",
    ("model",),
    WITH_PAUSES,
    WHY_THESE_OPTIONS,
    WHY_UNDETECTED,
)
def reads_stay_in_a_retired_bucket_generation(patches: Patches) -> None:
    def direct_get_to_live_epoch(self: Any, request: GetRequest) -> Any:
        return genuine(self, request) if request.bucket == bucket_name(request.bucket) else request

    genuine = patches.replace(LiveBuckets, "direct_get_to_live_epoch", direct_get_to_live_epoch)


@mutant(
    "A write that learns of a newer ring is acknowledged in its retired bucket epoch.",
    ("model",),
    WITH_PAUSES,
    WHY_THESE_OPTIONS,
    WHY_UNDETECTED,
)
def writes_end_in_a_retired_bucket_generation(patches: Patches) -> None:
    patches.replace(NodeView, "is_retired", lambda self, key: False)
    patches.replace(LiveBuckets, "ends", lambda self, key, waiting: False)


@mutant(
    "The previous bucket epoch is removed, so a rollback finds nothing.", ("model",), WITHOUT_FAULTS, WHY_THESE_OPTIONS
)
def the_previous_bucket_generation_is_removed(patches: Patches) -> None:
    patches.replace(BucketEpochs, "is_dropped", BucketEpochs.is_retired)


@mutant("A repeated flush replaces the keys that the first has kept.", ("model",), WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def a_repeated_flush_replaces_the_kept_keys(patches: Patches) -> None:
    patches.replace(undo._Choice, "keeps_older", lambda self, name: False)


@mutant(
    "A repeated flush keeps the version with more keys, however small.", ("model",), WITHOUT_FAULTS, WHY_THESE_OPTIONS
)
def undo_counts_keys(patches: Patches) -> None:
    patches.replace(undo, "weights_of", lambda counts: Counter(counts.by_bucket))


@mutant("The records of dropped bucket epochs stay on the disks.", ("heal",), WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def dropped_records_stay(patches: Patches) -> None:
    patches.replace(DroppedBuckets, "_remove", lambda self, key: None)
    patches.replace(RangeRemoval, "_delete", lambda self, is_exact: None)


@mutant("A deleted range stays in its hash tree.", (Check.HASH_TREES,), WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def a_deleted_range_stays_in_its_tree(patches: Patches) -> None:
    patches.replace(Forest, "subtract", lambda self, partition, part: None)


@mutant("A deleted range stays in the size counters.", (Check.HASH_TREES,), WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def a_deleted_range_stays_in_the_counters(patches: Patches) -> None:
    patches.replace(RangeRemoval, "_subtract_sizes", lambda self: None)


@mutant(
    "A bucket is replaced while two members are cut off together.",
    ("model",),
    PARTITIONED_FIVE_NODES,
    WHY_THESE_OPTIONS,
)
def a_cut_off_quorum_is_ignored(patches: Patches) -> None:
    patches.replace(epoch_changes, "could_acknowledge", lambda away, groups: False)


@mutant(
    "A member that was cut off discards what it wrote after a bucket was replaced.",
    ("model",),
    PARTITIONED,
    WHY_THESE_OPTIONS,
)
def late_writes_are_discarded(patches: Patches) -> None:
    patches.replace(late_writes, "written_in", lambda *arguments: None)


@mutant(
    "A member that was cut off also keeps what it wrote before a bucket was replaced.",
    ("model",),
    PARTITIONED,
    WHY_THESE_OPTIONS,
)
def early_writes_count_as_late(patches: Patches) -> None:
    patches.replace(LoneSpan, "is_before", lambda *arguments: False)


@mutant(
    "A cut-off member continues its old partial sums, so a deleted count returns.",
    ("model",),
    PARTITIONED,
    WHY_THESE_OPTIONS,
)
def lone_additions_continue_old_sums(patches: Patches) -> None:
    def note(self: Any) -> None:
        genuine(self)
        self._storage.first_actor = 0
        self._spans = [replace(span, first_actor=make_actor(member_of(span.first_actor), 0)) for span in self._spans]

    genuine = patches.replace(LoneSpans, "record_write", note)


@mutant(
    "A member that is killed while it is cut off forgets its lone writes.", ("model",), PARTITIONED, WHY_THESE_OPTIONS
)
def lone_spans_are_not_stored(patches: Patches) -> None:
    patches.replace(LoneSpans, "_save", lambda self: None)


@mutant(
    "The entry of a deleted bucket is freed although the bucket has records.",
    ("model",),
    WITHOUT_FAULTS,
    WHY_THESE_OPTIONS,
)
def a_bucket_in_use_is_freed(patches: Patches) -> None:
    async def with_records(self: Any, names: Any) -> set[bytes]:
        return set()

    patches.replace(VacantBuckets, "_with_records", with_records)


@mutant("A bucket takes writes while its entry is being freed.", ("model",), WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def a_closed_bucket_takes_writes(patches: Patches) -> None:
    patches.replace(BucketEpochs, "is_closed", lambda self, stored: False)
