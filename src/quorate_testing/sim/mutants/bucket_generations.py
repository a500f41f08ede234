"""Planted bugs in deleting, loading and rolling back buckets."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from quorate.core.bucket_generations import BucketGenerations
from quorate.core.keyspace import bucket_name
from quorate.core.store import GetRequest
from quorate.node.healing import handoff, late_hints
from quorate.node.healing.dropped_buckets import DroppedBuckets
from quorate.node.ring import bucket_generation_changes
from quorate.node.ring.vacant_buckets import VacantBuckets
from quorate.node.serving.live_buckets import LiveBuckets
from quorate.node.view import ClusterView
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.options import SimOptions

CALM: Final = SimOptions(workload="buckets", seconds=12, faults=())
PAUSED: Final = SimOptions(workload="buckets", seconds=18, faults=("pause", "isolate", "kill"))
SEPARATED: Final = SimOptions(workload="buckets", seconds=9, faults=("partition",), nodes=3)
TWO_SEPARATED: Final = replace(SEPARATED, nodes=5)
WHY: Final = "only this workload replaces buckets"


@mutant("A read that learns of a newer ring stays in its retired bucket generation.", ("model",), PAUSED, WHY)
def reads_stay_in_a_retired_bucket_generation(patches: Patches) -> None:
    def of_get(self: Any, request: GetRequest) -> Any:
        return genuine(self, request) if request.bucket == bucket_name(request.bucket) else request

    genuine = patches.replace(LiveBuckets, "of_get", of_get)


@mutant(
    "A write that learns of a newer ring is acknowledged in its retired bucket generation.", ("model",), PAUSED, WHY
)
def writes_end_in_a_retired_bucket_generation(patches: Patches) -> None:
    patches.replace(ClusterView, "is_retired", lambda self, key: False)
    patches.replace(LiveBuckets, "ends", lambda self, key, waiting: False)


@mutant("The previous bucket generation is removed, so a rollback finds nothing.", ("model",), CALM, WHY)
def the_previous_bucket_generation_is_removed(patches: Patches) -> None:
    patches.replace(BucketGenerations, "is_dropped", BucketGenerations.is_retired)


@mutant("The records of dropped bucket generations stay on the disks.", ("heal",), CALM, WHY)
def dropped_records_stay(patches: Patches) -> None:
    patches.replace(DroppedBuckets, "_remove", lambda self, key: None)


@mutant("A bucket is replaced while members that can meet its w are cut off.", ("model",), TWO_SEPARATED, WHY)
def a_cut_off_quorum_is_ignored(patches: Patches) -> None:
    patches.replace(bucket_generation_changes, "could_acknowledge", lambda away, groups: False)


@mutant("A member that was cut off discards what it wrote after a bucket was replaced.", ("model",), SEPARATED, WHY)
def late_writes_are_discarded(patches: Patches) -> None:
    patches.replace(handoff, "keep_late_writes", lambda *arguments: None)


@mutant("A member that was cut off also keeps what it wrote before a bucket was replaced.", ("model",), SEPARATED, WHY)
def early_writes_count_as_late(patches: Patches) -> None:
    def written_late(pages: Any, record: Any, missed: Any) -> Any:
        return genuine(pages, record, replace(missed, time=0))

    genuine = patches.replace(late_hints, "written_late", written_late)


@mutant("The entry of a deleted bucket is freed although the bucket has records.", ("model",), CALM, WHY)
def a_bucket_in_use_is_freed(patches: Patches) -> None:
    async def with_records(self: Any, names: Any) -> set[bytes]:
        return set()

    patches.replace(VacantBuckets, "_with_records", with_records)


@mutant("A bucket takes writes while its entry is being freed.", ("model",), CALM, WHY)
def a_closed_bucket_takes_writes(patches: Patches) -> None:
    patches.replace(BucketGenerations, "is_closed", lambda self, stored: False)
