"""Estimates how much data a plan copies, from the counted size of each bucket.

The planning node's own store is no guide: with `placement=together`, most nodes store nothing of a bucket.
"""

from __future__ import annotations

from msgspec.structs import replace

from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.plans.plan import Plan
from quorate.node.common.parts.sizes import Sizes, sizes_by_name


async def stored_bytes(sizes: Sizes) -> dict[bytes, int] | None:
    """Return the size of one copy of each bucket, including its tombstones. None if members cannot count now."""
    replies = await sizes.survey(0, may_estimate=True)
    if not replies:
        return None
    return {name: size.live_bytes + size.dead_bytes for name, size in sizes_by_name(replies.values()).items()}


def copied_bytes(plan: Plan, present: ClusterMetadata, buckets: BucketTable, stored: dict[bytes, int]) -> int:
    """Return the bytes that `plan` copies, given the `stored_bytes`. `buckets` is the bucket table after the plan."""
    quorums = replace(present, buckets=buckets, former=present.buckets).quorums()
    total = sum(size * plan.copied.get(quorums.get(name, quorums[DEFAULTS]).scheme, 0) for name, size in stored.items())
    return total // present.ring.partitions
