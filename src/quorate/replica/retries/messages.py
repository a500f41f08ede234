"""The messages that ask whether a retried write has already been replaced (`replica.retries.deduplication`)."""

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import (
    DEDUPLICATION_ASKED_MAX,
)
from quorate.base.ranges import (
    Count,
    Hash,
    StorageKey,
)
from quorate.dynamo.versions.record_types import Actor, Counter
from quorate.net.messages import PeerMessage, PeerReply


class DeduplicationReply(PeerReply, frozen=True, tag=234):
    """The deduplication entries that the sender has for the requested writes."""

    entries: Annotated[list[DeduplicationEntry], Meta(max_length=2 * DEDUPLICATION_ASKED_MAX)] = []


class DeduplicationAsk(PeerMessage, frozen=True, tag=233):
    """Asks a member which of these writes of one key have been replaced, and by which writes."""

    id: Count
    key: StorageKey
    operations: Annotated[list[Hash], Meta(max_length=DEDUPLICATION_ASKED_MAX)]

    replies = (DeduplicationReply,)
    checks_key = True


DeduplicationEntry = tuple[Hash, Actor, Counter, Count]
"""The id of a replaced write, and the dot and HLC time of the write that replaced it."""
