"""The messages with which members agree to remove records."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import (
    COLLECT_ENTRIES_MAX,
    HOLDS_ENTRIES_MAX,
)
from quorate.base.ranges import (
    Count,
    Hash,
    Small,
    StorageKey,
)
from quorate.net.checks import Checks
from quorate.net.messages import PeerReply, PeerRequest
from quorate.node.tombstones.stamps import number_of, time_of

Places = Annotated[list[Small], Meta(max_length=max(COLLECT_ENTRIES_MAX, HOLDS_ENTRIES_MAX))]
"""Indexes into the `entries` of a request."""


def check_stamp(checks: Checks, stamp: int) -> None:
    """Reject a stamp with an impossible time or member: no later stamp could exceed it, and collection would stop."""
    checks.time(time_of(stamp))
    checks.member(number_of(stamp))


class CollectReply(PeerReply, frozen=True, tag=26):
    """The answer to both: the places in `entries` for which it is so (`CollectAsk`), or was done (`Collect`)."""

    places: Places
    latest_ms: Count = 0
    """The latest time of any stamp that the answering node knows in these partitions, if that of the question's was too
    early."""

    def check(self, checks: Checks) -> None:
        checks.time(self.latest_ms)


class Collect(PeerRequest, frozen=True, tag=25):
    """All replicas hold these: remove what has been dead since before `horizon_ms`, wherever the digest still fits."""

    horizon_ms: Count
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=COLLECT_ENTRIES_MAX)]
    whole: bool = False
    """As in `CollectAsk`."""

    replies = (CollectReply,)

    def check(self, checks: Checks) -> None:
        checks.keys(key for key, _ in self.entries)


class CollectAsk(PeerRequest, frozen=True, tag=24):
    """The proof that precedes every collection, asked of every member. A replica of a storage key confirms that it
    holds just the record with this digest, with something in it that has been dead since before `horizon_ms` (Unix
    milliseconds); any other member, that it holds nothing of the key."""

    horizon_ms: Count
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=COLLECT_ENTRIES_MAX)]
    stamp: Hash
    """See `node.tombstones.stamps`."""
    again: bool
    """The second time, after a quiet time: all have confirmed the first."""
    whole: bool = False
    """The sender has found each of these records dead as a whole. A replica whose digest is
    the same has the same bytes, and need not decode them."""

    replies = (CollectReply,)

    def check(self, checks: Checks) -> None:
        checks.keys(key for key, _ in self.entries)
        check_stamp(checks, self.stamp)


class HoldsReply(PeerReply, frozen=True, tag=47):
    """The places in `entries` of which this replica holds just that; whatever else there is, it should be sent.

    `NOT_READY`: it missed that collection as well, or its copy is not whole. `confirmed` is its own stamp then.
    """

    places: Places
    confirmed: Hash = 0

    def check(self, checks: Checks) -> None:
        check_stamp(checks, self.confirmed)


class HoldsAsk(PeerRequest, frozen=True, tag=46):
    """The sender would forget these, as (storage key, digest): it is no replica of them any more. Or (`stamp` not 0) it
    missed the collection with this stamp, in the one partition that all are of, and they may have been collected."""

    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=HOLDS_ENTRIES_MAX)]
    stamp: Hash = 0

    replies = (HoldsReply,)

    def check(self, checks: Checks) -> None:
        checks.keys(key for key, _ in self.entries)
        check_stamp(checks, self.stamp)
