"""Planted bugs in deleting, loading and rolling back buckets."""

from __future__ import annotations

from typing import Any, Final

from quorate.core.bucket_generations import BucketGenerations
from quorate.core.keyspace import bucket_name
from quorate.core.store import GetRequest
from quorate.node.healing.dropped_buckets import DroppedBuckets
from quorate.node.serving.live_buckets import LiveBuckets
from quorate.node.view import ClusterView
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.options import SimOptions

CALM: Final = SimOptions(workload="buckets", seconds=12, faults=())
PAUSED: Final = SimOptions(workload="buckets", seconds=18, faults=("pause", "isolate", "kill"))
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
