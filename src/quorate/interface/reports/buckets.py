"""The replies that describe a bucket: its properties, and its epochs."""

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import asdict

from quorate.dynamo.ring.buckets import ALL_REGIONS, BucketProperties, Conflicts, PlacementMode
from quorate.interface.reports.reply import Admin


class QuorumDocument(msgspec.Struct, frozen=True):
    """A bucket's replication on one side of a change. The optional fields are present only if they change."""

    n: int
    r: int
    w: int
    regions: str | UnsetType = UNSET
    placement: PlacementMode | UnsetType = UNSET
    conflicts: Conflicts | UnsetType = UNSET


class ShownProperties(BucketProperties, Admin, frozen=True, forbid_unknown_fields=False):
    """The effective properties of a bucket, or the defaults."""

    becomes: QuorumDocument | UnsetType = UNSET
    """Present only while data moves for a change."""
    bucket: str | UnsetType = UNSET
    """Present in the reply to a change."""


def show_properties(now: BucketProperties, after: BucketProperties) -> ShownProperties:
    """Describe the properties `now`, which a running plan changes to `after`."""
    becomes = QuorumDocument(
        after.n,
        after.r,
        after.w,
        UNSET if after.regions == now.regions else after.regions or ALL_REGIONS,
        UNSET if after.pinned_to == now.pinned_to else after.placement or "spread",
        UNSET if after.conflicts == now.conflicts else after.conflicts,
    )
    return ShownProperties(**asdict(now), becomes=UNSET if after == now else becomes)


class EpochIds(Admin, frozen=True):
    """The epochs of a bucket after a change."""

    live: int
    previous: int | None
    staged: int | None
    unreached: list[str]
    """The members that have yet to learn of the change."""
