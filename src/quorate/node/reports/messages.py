"""The messages that collect reports from all members."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from quorate.base.limits import (
    MIB,
)
from quorate.base.ranges import (
    Bucket,
    BucketOrAll,
    Count,
    KeyBegin,
    Numbers,
    WaitMs,
)
from quorate.net.messages import PeerMessage, PeerReply
from quorate.node.reports.bucket_sizes import BUCKETS_PER_PAGE_MAX

REPORT_BYTES_MAX: Final = 16 * MIB
"""Of a node's report about itself. It has a row for each partition in the worst case."""


class StatusReply(PeerMessage, frozen=True, tag=13):
    """A node's report about itself, as JSON (`quorate.node.store.NodeReport`)."""

    id: Count
    report: Annotated[bytes, Meta(max_length=REPORT_BYTES_MAX)]


class StatusRequest(PeerMessage, frozen=True, tag=12):
    id: Count
    remaining_ms: WaitMs

    replies = (StatusReply,)


class CensusReply(PeerReply, frozen=True, tag=113):
    sizes: Annotated[list[tuple[Bucket, Count, Count]], Meta(max_length=BUCKETS_PER_PAGE_MAX)]
    """(stored bucket, keys, bytes)"""
    upto: BucketOrAll
    """The last stored bucket that was looked at; empty: all were."""
    lifetimes: Annotated[list[tuple[Count, Count]], Meta(max_length=BUCKETS_PER_PAGE_MAX)] = []
    """For each of `sizes`: (keys that have a lifetime, the mean of their milliseconds left)"""


class CensusAsk(PeerMessage, frozen=True, tag=112):
    """Estimate the sizes of buckets, where you are the first replica among `members`."""

    id: Count
    members: Numbers
    bucket: BucketOrAll
    after: BucketOrAll
    """The stored bucket after which to begin, in the order of storage keys; empty: from the first."""
    limit: Annotated[int, Meta(ge=1, le=BUCKETS_PER_PAGE_MAX)]

    replies = (CensusReply,)


class ActivityReply(PeerReply, frozen=True, tag=141):
    report: Annotated[bytes, Meta(max_length=REPORT_BYTES_MAX)]
    """JSON."""


class ActivityAsk(PeerMessage, frozen=True, tag=140):
    """Send your part of a `TopDocument`, or else your `NodeHistory` (`node.reports.activity`)."""

    id: Count
    top: bool
    since_ms: Count

    replies = (ActivityReply,)


class CountReply(PeerReply, frozen=True, tag=115):
    counts: Annotated[list[tuple[Bucket, Count]], Meta(max_length=BUCKETS_PER_PAGE_MAX)]
    """(stored bucket, keys)"""
    next_key: KeyBegin
    """Where to continue; empty at the end."""
    fingerprint: Count
    """The sum of the hashes of the keys of the live registers that were counted."""


class CountAsk(PeerMessage, frozen=True, tag=114):
    """Count live keys exactly, where you are the nearest replica among `members`."""

    id: Count
    ring_version: Count
    members: Numbers
    """The first is the one that asks."""
    bucket: BucketOrAll
    start: KeyBegin
    """A storage key; empty: from the beginning."""
    rank: Count
    """Above 0: look only at registers, where that many replicas are nearer."""

    replies = (CountReply,)
