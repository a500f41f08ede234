"""The messages about deleted and converted buckets, and about writes that may have missed a deletion."""

from typing import Annotated

from msgspec import Meta

from quorate.base.ranges import (
    Bucket,
    BucketOrAll,
    Count,
    Hash,
    Partition,
    Partitions,
)
from quorate.dynamo.store.merkle import LEAVES_MAX
from quorate.metadata.bucket_epochs import FREED_TOGETHER_MAX
from quorate.net.checks import Checks
from quorate.net.messages import PeerMessage, PeerReply, PeerRequest


class DroppedReply(PeerMessage, frozen=True, tag=111):
    """Answers a `DroppedAsk` with the sender's progress in finishing the transactions of deleted buckets."""

    id: Count
    finished: Count
    """A ring version. The sender has finished the transactions in all buckets that were deleted or replaced up to that
    version."""


class DroppedAsk(PeerMessage, frozen=True, tag=110):
    """Asks a member up to which ring version it has finished the transactions in deleted buckets."""

    id: Count

    replies = (DroppedReply,)


class VacantReply(PeerMessage, frozen=True, tag=119):
    """Lists the buckets of a `VacantAsk` that are empty in the sender's store."""

    id: Count
    buckets: Annotated[list[Bucket], Meta(max_length=FREED_TOGETHER_MAX)]


class VacantAsk(PeerMessage, frozen=True, tag=118):
    """Asks a member which of `buckets` are empty in its store. A member whose ring is older than `ring_version` reports
    none as empty."""

    id: Count
    ring_version: Count
    buckets: Annotated[list[Bucket], Meta(max_length=FREED_TOGETHER_MAX)]

    replies = (VacantReply,)


class ContactReply(PeerMessage, frozen=True, tag=121):
    """Answers a `ContactAsk`. It reports when the sender last saw a bucket deleted or replaced."""

    id: Count
    changed: Count
    """The ring version in which the sender last saw a bucket deleted or replaced."""
    live_ms: Count | None
    """How long ago the sender saw the requested bucket deleted or replaced, or None if it does not know."""


class ContactAsk(PeerMessage, frozen=True, tag=120):
    """Asks a member when buckets were last deleted or replaced (`replica.late_write_rules`)."""

    id: Count
    bucket: BucketOrAll

    replies = (ContactReply,)


class LeavesReply(PeerReply, frozen=True, tag=250):
    """Lists the leaves of a `LeavesAsk` that differ. The records of the others are on the sender's disk."""

    differing: Partitions
    lacks_tree: bool = False
    """True if the tree is being rebuilt. All leaves then count as differing."""


class LeavesAsk(PeerRequest, frozen=True, tag=249):
    """Asks a replica to compare all leaves of a hash tree, during a change of `conflicts`."""

    partition: Partition
    scheme: Count
    sums: Annotated[list[Hash], Meta(max_length=LEAVES_MAX)]
    is_first: bool
    """True if the sender is just beginning to convert the partition."""

    replies = (LeavesReply,)

    def check(self, checks: Checks) -> None:
        checks.partitions([self.partition])


class PartitionConverted(PeerMessage, frozen=True, tag=251):
    """Reports that the sender has converted a partition, in which every `LeavesAsk` found the receiver equal."""

    ring_version: Count
    partition: Partition
    fingerprint: Hash

    def check(self, checks: Checks) -> None:
        checks.partitions([self.partition])
