"""The messages that look up deduplication entries."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import (
    ENDINGS_ASKED_MAX,
)
from quorate.base.ranges import (
    Count,
    Hash,
    StorageKey,
)
from quorate.dynamo.versions.record_types import Actor, Counter
from quorate.net.messages import PeerMessage, PeerReply


class DeduplicationReply(PeerReply, frozen=True, tag=234):
    endings: Annotated[list[DeduplicationEntry], Meta(max_length=2 * ENDINGS_ASKED_MAX)] = []


class DeduplicationAsk(PeerMessage, frozen=True, tag=233):
    """Which writes have ended these operations (`node.retries.deduplication`)?"""

    id: Count
    key: StorageKey
    operations: Annotated[list[Hash], Meta(max_length=ENDINGS_ASKED_MAX)]

    replies = (DeduplicationReply,)
    checks_key = True


DeduplicationEntry = tuple[Hash, Actor, Counter, Count]
"""An operation, and the dot and time of a write that lists it as ended (`node.retries.deduplication`)."""
