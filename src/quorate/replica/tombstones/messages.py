"""The messages with which members agree to remove tombstones. A *stamp* numbers each removal (`stamps`)."""

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import (
    COLLECT_ENTRIES_MAX,
    HOLDS_ENTRIES_MAX,
)
from quorate.base.ranges import (
    Count,
    Hash,
    Partition,
    Small,
    StorageKey,
)
from quorate.net.checks import Checks
from quorate.net.messages import PeerReply, PeerRequest
from quorate.replica.tombstones.stamps import last_member_number_of, time_of

Places = Annotated[list[Small], Meta(max_length=max(COLLECT_ENTRIES_MAX, HOLDS_ENTRIES_MAX))]
"""Indexes into the `entries` of a request."""


def check_stamp(checks: Checks, stamp: int) -> None:
    """Reject a stamp whose time or member number is impossibly high. Stamps must ascend, so accepting one would block
    all later removals."""
    checks.time(time_of(stamp))
    checks.member(last_member_number_of(stamp))


class CollectReply(PeerReply, frozen=True, tag=26):
    """Lists the records that the member has confirmed (`CollectAsk`) or purged (`Collect`), as indexes into the
    request's `entries`."""

    places: Places
    latest_ms: Count = 0
    """Set if the member refused the request's stamp as too early: the time of the latest stamp that it has seen in
    these partitions. The sender then chooses a later stamp."""

    def check(self, checks: Checks) -> None:
        checks.time(self.latest_ms)


class Collect(PeerRequest, frozen=True, tag=25):
    """Tells a replica to purge the siblings that were deleted or expired before `horizon_ms`. A listed record is
    skipped if it no longer has the given digest."""

    horizon_ms: Count
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=COLLECT_ENTRIES_MAX)]
    whole: bool = False
    """True if nothing in any of the records is live, so each is removed entirely."""

    replies = (CollectReply,)

    def check(self, checks: Checks) -> None:
        checks.keys(key for key, _ in self.entries)


class CollectAsk(PeerRequest, frozen=True, tag=24):
    """Asks a member to confirm that it has no older copy of some records, given as (storage key, digest).

    A replica confirms that it holds exactly that record, and that part of it has been dead since before `horizon_ms`
    (Unix milliseconds). Any other member confirms that it holds nothing of the key.
    """

    horizon_ms: Count
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=COLLECT_ENTRIES_MAX)]
    stamp: Hash
    """The number that identifies this removal of tombstones (see `stamps`)."""
    again: bool
    """True in the second round of confirmations, which begins `collect_quiet_ms` after all members have confirmed the
    first."""
    whole: bool = False
    """True if the sender found nothing live in any record. A replica with the same digest need not decode it."""

    replies = (CollectReply,)

    def check(self, checks: Checks) -> None:
        checks.keys(key for key, _ in self.entries)
        check_stamp(checks, self.stamp)


class HoldsReply(PeerReply, frozen=True, tag=47):
    """Lists the indexes of the request's `entries` that this replica holds with exactly the listed digest.

    The status `NOT_READY` means that this replica cannot answer, because it was itself restored from a backup.
    `confirmed` is then the stamp of the latest removal that it has agreed to.
    """

    places: Places
    confirmed: Hash = 0

    def check(self, checks: Checks) -> None:
        check_stamp(checks, self.confirmed)


class HoldsAsk(PeerRequest, frozen=True, tag=46):
    """Asks a replica which of the `entries`, given as (storage key, digest), it holds on disk.

    A nonzero `stamp` means that the sender was restored from a backup and has missed that removal of tombstones. The
    sender will then delete each listed record that no replica holds.
    """

    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=HOLDS_ENTRIES_MAX)]
    stamp: Hash = 0

    replies = (HoldsReply,)

    def check(self, checks: Checks) -> None:
        checks.keys(key for key, _ in self.entries)
        check_stamp(checks, self.stamp)


class HoldsTreesAsk(PeerRequest, frozen=True, tag=248):
    """Like `HoldsAsk`, but asks about all records of whole Merkle trees. An entry is (partition, scheme, root hash)."""

    entries: Annotated[list[tuple[Partition, Count, Hash]], Meta(max_length=HOLDS_ENTRIES_MAX)]

    replies = (HoldsReply,)

    def check(self, checks: Checks) -> None:
        checks.partitions(partition for partition, _, _ in self.entries)
