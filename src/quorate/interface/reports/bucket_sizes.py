"""The requests for the sizes of buckets, and their results."""

from collections.abc import Collection
from typing import Final

import msgspec

from quorate.base.databases import FUNCTIONS_BUCKET, NUMBER_BY_BUCKET

BUCKETS_PER_PAGE_MAX: Final = 1_000
EVERY_BUCKET: Final = (b"*",)
"""The patterns that match all buckets."""


class SizesRequest(msgspec.Struct, frozen=True):
    """A request for one page of bucket sizes."""

    bucket: bytes = b""
    """The only bucket to report, or empty for all."""
    cursor: str = ""
    """The cursor of the previous page, or empty for the first page."""
    limit: int = BUCKETS_PER_PAGE_MAX
    with_dead: bool = False
    """True to include the buckets that hold only dead bytes."""


class BucketSize(msgspec.Struct, frozen=True):
    """The estimated size of one bucket."""

    name: bytes
    keys: int
    """The number of keys that a read would find. It is exact for a small bucket whose replicas agree."""
    size_bytes: int
    """The size of one copy of these keys and their records, before compression."""
    expiring: int = 0
    """The number of keys that have a TTL."""
    mean_ttl_ms: int = 0
    """The mean remaining TTL of the keys that have one."""
    dead_bytes: int = 0
    """The size of one copy of the deleted and expired records that are still stored."""


class Size(msgspec.Struct, frozen=True):
    """The counted size of one copy. An expired key may count as live for another sixteenth of its value's life."""

    keys: int = 0
    live_bytes: int = 0
    dead_bytes: int = 0
    expiring: int = 0
    """How many of the keys have a TTL."""
    mean_expiry_ms: int = 0
    """The mean Unix time at which those expire, from a sample."""

    def __add__(self, other: Size) -> Size:
        expiring = self.expiring + other.expiring
        return Size(
            self.keys + other.keys,
            self.live_bytes + other.live_bytes,
            self.dead_bytes + other.dead_bytes,
            expiring,
            (self.expiring * self.mean_expiry_ms + other.expiring * other.mean_expiry_ms) // max(1, expiring),
        )


class ClusterSizes(msgspec.Struct, frozen=True):
    """The sizes that a cluster knows without a scan."""

    buckets: dict[bytes, Size]
    """The buckets that have properties or store a database, by name. An empty one may be missing."""
    others: Size
    """All other buckets together."""
    is_estimate: bool = False

    def without(self, names: Collection[bytes]) -> ClusterSizes:
        return msgspec.structs.replace(
            self, buckets={name: one for name, one in self.buckets.items() if name not in names}
        )

    def database(self, number: int) -> Size:
        """The size of a Redis database (`base.databases`)."""
        names = [name for name in self.buckets if NUMBER_BY_BUCKET.get(name, 0) == number and name != FUNCTIONS_BUCKET]
        return sum([self.buckets[name] for name in names], Size() if number else self.others)


class SizesPage(msgspec.Struct, frozen=True):
    """One page of bucket sizes."""

    buckets: list[BucketSize]
    """The buckets that hold keys, in no useful order. A page may be short or empty, and still have a cursor."""
    cursor: str
    """Where the next page begins; empty on the last page."""
    complete: bool = True
    """False if some partition had no reachable replica. That partition's keys are then missing from the figures."""
