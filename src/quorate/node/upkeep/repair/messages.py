"""The messages with which a node learns how much data it has to copy, and which replicas have a client's writes."""

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import SLOTS
from quorate.base.ranges import NUMBER_MAX, Count, Number, Numbers, Partition, Partitions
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


# The questions behind WAIT and SAVE (`node.upkeep.durability`).


class Settled(PeerMessage, frozen=True, tag=213):
    """The answer to `Settle`."""

    id: Count
    is_settled: bool
    """False if the member has another ring, is bootstrapping, or could not apply its consensus logs."""
    hinted: Numbers
    """The replicas for which the member holds hints."""


class Settle(PeerMessage, frozen=True, tag=212):
    """Asks a member to move every write that it has accepted to where anti-entropy finds it."""

    id: Count
    ring_version: Count

    replies = (Settled,)


class Reconciled(PeerMessage, frozen=True, tag=215):
    """The answer to `Reconcile`."""

    id: Count
    is_complete: bool
    """True if each of the two replicas now has every record that the other had when the question arrived."""


class Reconcile(PeerMessage, frozen=True, tag=214):
    """Asks a replica to run anti-entropy with `peer` now, for some partitions of one scheme."""

    id: Count
    ring_version: Count
    peer: Number
    scheme: Count
    partitions: Partitions

    replies = (Reconciled,)


class LogState(PeerMessage, frozen=True, tag=217):
    """The answer to `AskLogState`."""

    id: Count
    has_failed: bool
    """True if the disk has failed, so that writes may be lost."""
    unsynced_writes: Count
    unsynced_ms: Count
    """No unsynced write is older than this."""


class AskLogState(PeerMessage, frozen=True, tag=216):
    """Asks a member how much of its log is not on its disk."""

    id: Count
    syncs: bool
    """True if the member must sync its log first."""

    replies = (LogState,)
