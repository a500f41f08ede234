"""The messages with which a node learns how much data it has to copy."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import SLOTS
from quorate.base.ranges import NUMBER_MAX, Count, Partition
from quorate.net.messages import PeerMessage

BytesByPartition = Annotated[dict[Partition, Count], Meta(max_length=SLOTS)]


class PartitionSizesReply(PeerMessage, frozen=True, tag=245):
    """The bytes that the sender stores, by scheme and partition. None while it recounts them."""

    id: Count
    sizes: Annotated[dict[Count, BytesByPartition], Meta(max_length=NUMBER_MAX)] | None


class PartitionSizesAsk(PeerMessage, frozen=True, tag=244):
    """Asks a member for the sizes of its partitions."""

    id: Count

    replies = (PartitionSizesReply,)
