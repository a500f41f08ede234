"""The messages about deleted buckets, and about writes that may have missed a deletion."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from quorate.base.ranges import (
    Bucket,
    BucketOrAll,
    Count,
)
from quorate.net.messages import PeerMessage
from quorate.node.buckets.bucket_epochs import FREED_TOGETHER_MAX


class DroppedReply(PeerMessage, frozen=True, tag=111):
    id: Count
    finished: Count
    """Of all that were dropped up to this ring version."""


class DroppedAsk(PeerMessage, frozen=True, tag=110):
    """How far have you finished the transactions of dropped bucket epochs?"""

    id: Count

    replies = (DroppedReply,)


class VacantReply(PeerMessage, frozen=True, tag=119):
    id: Count
    buckets: Annotated[list[Bucket], Meta(max_length=FREED_TOGETHER_MAX)]


class VacantAsk(PeerMessage, frozen=True, tag=118):
    """Of which of these buckets do you hold nothing, by this ring or a later one?"""

    id: Count
    ring_version: Count
    buckets: Annotated[list[Bucket], Meta(max_length=FREED_TOGETHER_MAX)]

    replies = (VacantReply,)


class ContactReply(PeerMessage, frozen=True, tag=121):
    id: Count
    changed: Count
    """`BucketEpochs.changed` of the sender."""
    live_ms: Count | None
    """For how long the sender has used the bucket's live bucket epoch; None: it cannot tell."""


class ContactAsk(PeerMessage, frozen=True, tag=120):
    """When did the buckets last change (`node.buckets.late_write_rules`)?"""

    id: Count
    bucket: BucketOrAll

    replies = (ContactReply,)
