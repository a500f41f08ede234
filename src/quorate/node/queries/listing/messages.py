"""The messages that list keys."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.errors import PeerError
from quorate.base.limits import SCAN_PARTITIONS_MAX, SLOTS
from quorate.base.ranges import Bucket, BucketOrAll, Count, Hash, KeyBegin, KeyPart, ListedKey, Partition, Sums
from quorate.net.checks import Checks
from quorate.net.messages import LIGHT_BYTES, PeerMessage, PeerReply, PeerRequest
from quorate.node.queries.listing.bucket_filters import BucketFilter

SCAN_KEYS_MAX: Final = 10_000
"""Maximum number of keys that one `Scan` may ask for."""


class ScanPosition(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The keys of `partition` with `begin` ≤ key < `end`. An empty `end` means no upper bound."""

    partition: Partition
    begin: KeyBegin
    end: KeyBegin = b""


UNKNOWN_DIGEST: Final = 0
"""Sent as the digest of a record that may be damaged or not yet decided. The coordinator then reads the key."""


class ScannedKey(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A key in a replica's list. `live` is False for a tombstone or an expired value.

    Such a key is listed only in a `conflicts=none` bucket, or as the last key, to show how far the scan got.
    """

    key: ListedKey
    digest: Hash
    live: bool


class ScannedPartition(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One replica's keys of one partition. `complete` is false if there may be keys after the last one listed."""

    partition: Partition
    keys: Annotated[list[ScannedKey], Meta(max_length=SCAN_KEYS_MAX)]
    complete: bool
    left_out: Hash = 0
    """The XOR of the digests of the dead `conflicts=none` records that are not listed (`dead_runs`)."""
    left_out_by_scheme: Annotated[list[tuple[Bucket, Hash]], Meta(max_length=1 << 16)] = []
    """In a listing of all buckets, the part of `left_out` for each placement, which is named by one of its buckets."""


class ScanReply(PeerReply, frozen=True, tag=9):
    """The keys of each partition, in the order asked. Partitions beyond the scan's limit are left out."""

    partitions: Annotated[list[ScannedPartition], Meta(max_length=SCAN_PARTITIONS_MAX)]

    def check(self, checks: Checks) -> None:
        checks.partitions(scanned.partition for scanned in self.partitions)
        if any(not scanned.complete and not scanned.keys for scanned in self.partitions):
            raise PeerError("invalid scan reply: a partition is marked as incomplete, but lists no keys")


class Scan(PeerRequest, frozen=True, tag=8):
    """Asks a replica for up to `limit` keys, in order, from one bucket or from all buckets (`keyspace.ALL_BUCKETS`)."""

    bucket: BucketOrAll
    prefix: KeyPart
    positions: Annotated[list[ScanPosition], Meta(max_length=SCAN_PARTITIONS_MAX)]
    limit: Annotated[int, Meta(ge=1, le=SCAN_KEYS_MAX)]
    now_ms: Count = 0
    """The coordinator's Unix time, so that all replicas agree on which values have expired. With 0, each uses its own
    clock."""
    reverse: bool = False
    """True to list the keys in descending order."""
    horizon_ms: Count = 0
    """Leave out the records that were already deleted or expired at this Unix time. With 0, none are left out."""
    buckets: BucketFilter | None = None
    """The buckets to list, if `bucket` stands for all. Since level 16."""

    replies = (ScanReply,)

    def check(self, checks: Checks) -> None:
        checks.partitions(position.partition for position in self.positions)


class LocalScan(Scan, frozen=True, tag=123):
    """A `Scan` for a local read: the replica lists what it has stored, even without a leader or a vote."""


class RootsReply(PeerReply, frozen=True, tag=247):
    """One hash of all records for each partition. Empty if the member may lack writes, or its trees are not ready."""

    roots: Sums

    def weigh(self) -> int:
        """The estimated size of this message in bytes."""
        return LIGHT_BYTES + len(self.roots)


class OccupiedRoots(PeerReply, frozen=True, tag=227):
    """Replaces a `RootsReply` in which most roots would be 0, and has only the others. Since level 16."""

    roots: Annotated[dict[Partition, Hash], Meta(max_length=SLOTS)]

    def weigh(self) -> int:
        """The estimated size of this message in bytes."""
        return LIGHT_BYTES + 12 * len(self.roots)

    def check(self, checks: Checks) -> None:
        checks.partitions(self.roots)


class RootsAsk(PeerMessage, frozen=True, tag=246):
    """Asks a member for its Merkle roots, once they include all writes of `bucket` that it has accepted."""

    id: Count
    ring_version: Count
    bucket: BucketOrAll
    now_ms: Count = 0
    """If set, a partition without live keys of `bucket` at this time may be reported as empty."""
    buckets: BucketFilter | None = None
    """As in `Scan`."""

    replies = (RootsReply, OccupiedRoots)
