"""The messages of cross-region replication, and those about sizes, clocks, forwarded and indirect requests."""

from typing import Annotated, Final

from msgspec import Meta, Struct

from quorate.base.ranges import (
    Body,
    Bucket,
    Count,
    Number,
    Numbers,
    Small,
    StorageKey,
    WaitMs,
)
from quorate.dynamo.quorum.messages import Conflict, ForwardReply, Read, ReadReply, Write, WriteReply
from quorate.dynamo.versions.record import record_of_peer
from quorate.metadata.users import PATTERNS_MAX
from quorate.net.checks import Checks
from quorate.net.messages import LIGHT_BYTES, PeerMessage, PeerReply, PeerRequest
from quorate.replica.retries.messages import DeduplicationReply
from quorate.values.crdt.messages import PartialWrite

USES_KEYS_MAX: Final = 256
RANK_BINS_MAX: Final = 256


class FarWrite(PeerRequest, frozen=True, tag=61):
    """A `Write` from another region. The receiver merges `body`, passes it on to the other replicas in its region, and
    answers with a `WriteReply` when a write quorum there has stored it."""

    key: StorageKey
    body: Body
    flags: Small
    """The same flags as in a `Write`."""

    replies = (WriteReply,)
    is_light = True
    checks_key = True


class FarEdits(PartialWrite, frozen=True, tag=102):
    """A `FarWrite` in the form of edits to the receiver's record. Since level 13."""

    replies = (WriteReply,)
    checks_key = True


class ForwardInquiry(PeerMessage, frozen=True, tag=27):
    """Asks for the result of the write `id`, which was forwarded `age_ms` ago on a connection that has ended
    (`node.common.requests.inquiries`). Since level 12."""

    id: Count
    age_ms: Count

    replies = (ForwardReply,)


class WaitingReply(PeerReply, frozen=True, tag=169):
    """The writes of a `WaitingAsk` whose clients still wait."""

    numbers: Annotated[list[Count], Meta(max_length=1 << 16)]
    left_ms: Annotated[list[WaitMs], Meta(max_length=1 << 16)]
    """What is left of each one's time limit."""


class WaitingAsk(PeerMessage, frozen=True, tag=168):
    """Asks the sender of forwarded writes about their clients (`node.common.parts.waiting_clients`)."""

    id: Count
    numbers: Annotated[list[Count], Meta(max_length=1 << 16)]
    """The request ids with which the writes were forwarded."""

    replies = (WaitingReply,)


class IndirectReply(PeerReply, frozen=True, tag=181):
    """The replica's `answer` to an `IndirectRequest`, or None if the intermediary does not reach it either."""

    answer: ReadReply | WriteReply | Conflict | None


class IndirectRequest(PeerMessage, frozen=True, tag=180):
    """Asks a node to pass `request` on to `replica` (`node.common.parts.indirect_requests`). Since level 15."""

    id: Count
    replica: Number
    request: Read | Write

    replies = (IndirectReply,)

    def weigh(self) -> int:
        """Return an upper bound on the size of the encoded message, in bytes."""
        return LIGHT_BYTES + (len(self.request.body) if isinstance(self.request, Write) else 0)

    def check(self, checks: Checks) -> None:
        """Check what the replica would, or it would blame the intermediary."""
        checks.key_of(self.request)
        if isinstance(self.request, Write):
            record_of_peer(self.request.body)


class BacklogAsk(PeerMessage, frozen=True, tag=235):
    """Asks whether a member may still hold an undelivered attempt of an old write, for example in a hint.

    The reply's status is `NOT_READY` if it may, and `OK` otherwise.
    """

    id: Count

    replies = (DeduplicationReply,)


class SizesReply(PeerReply, frozen=True, tag=161):
    """A member's share of the cluster's sizes."""

    sizes: Annotated[list[tuple[Bucket, Count, Count, Count, Count, Count]], Meta(max_length=1 << 16)]
    """Each bucket's name, and the fields of its `Size`."""
    keys_by_replicas: Annotated[list[tuple[Numbers, Count]], Meta(max_length=1 << 16)] = []
    """All of the member's keys, by the members that should have them."""


class SizesAsk(PeerMessage, frozen=True, tag=160):
    """Asks a member for the sizes of the partitions of which it is the first replica among `members`."""

    id: Count
    members: Numbers
    age_ms_max: Count
    among: Annotated[tuple[Bucket, ...], Meta(max_length=2 * PATTERNS_MAX)]
    """The names and prefixes of the buckets to count."""
    may_estimate: bool
    """True if a member that is recounting should extrapolate from the partitions that it has finished."""
    compares: bool
    """True to ask for `keys_by_replicas`."""

    replies = (SizesReply,)


class RankHistogram(Struct, array_like=True, frozen=True):
    """Describes the keys that `member` may evict for a limit (`node.common.parts.eviction_shares`)."""

    limit: Bucket
    member: Number
    progress: Count
    """Changes while the member evicts by rank, or takes a long sample."""
    replicas: Annotated[list[Numbers], Meta(max_length=1 << 16)] = []
    """The lists of replicas whose keys are described. Empty until the member has a sample."""
    bins: Annotated[list[tuple[Count, Count]], Meta(max_length=RANK_BINS_MAX)] = []
    """The lowest rank and the estimated bytes of each group of keys."""
    new_rank: Count = 0
    """The rank to assume for keys that were written after the sample."""
    blocked_bytes: Count = 0
    """The size of the keys that cannot be deleted at present."""
    unsampled_bytes: Count = 0


class HoldingsReply(PeerReply, frozen=True, tag=165):
    """What a member stores under each limit on size."""

    shares: Annotated[list[tuple[Bucket, Count]], Meta(max_length=1 << 16)] = []
    """For each limit that is not compared, the member's live bytes divided by the number of their replicas."""
    holdings: Annotated[list[tuple[Bucket, Numbers, Count, Count]], Meta(max_length=1 << 20)] = []
    """A compared limit, a list of replicas, and the member's live and evictable bytes there. Zeros may be left out."""
    abstentions: Annotated[list[Numbers], Meta(max_length=1 << 16)] = []
    """The lists of replicas for which the member cannot count."""
    histograms: Annotated[list[RankHistogram], Meta(max_length=1 << 16)] = []
    unreached: Count = 0
    """How many members this one cannot use."""


class HoldingsAsk(PeerMessage, frozen=True, tag=164):
    """Asks for a member's part of a survey (`node.common.parts.limit_survey`). Since level 13."""

    id: Count
    ring_version: Count
    age_ms_max: Count
    compared: Annotated[list[Bucket], Meta(max_length=1 << 16)]
    """The names of the limits for which the asker compares replicas."""
    has_changed: bool = False
    """True if the asker's own holdings have changed since its previous survey."""

    replies = (HoldingsReply,)


class UsesReply(PeerReply, frozen=True, tag=167):
    """For each key of a `UsesAsk`, the Unix time of its last known use, or 0."""

    used_ms: Annotated[list[Count], Meta(max_length=USES_KEYS_MAX)]


class UsesAsk(PeerMessage, frozen=True, tag=166):
    """Asks a replica when clients have last used these keys (`node.common.parts.key_uses`). Since level 13."""

    id: Count
    keys: Annotated[list[StorageKey], Meta(max_length=USES_KEYS_MAX)]
    used_ms: Annotated[list[Count], Meta(max_length=USES_KEYS_MAX)] = []
    """The uses that the asker knows. The replica keeps them, in case the asker fails. Since level 14."""

    replies = (UsesReply,)


class RefusalsReply(PeerReply, frozen=True, tag=197):
    """The attempts that the sender has refused, as one bit for each."""

    attempts: Count


class RefusalsAsk(PeerMessage, frozen=True, tag=196):
    """Asks which attempts at a request the receiver has refused (`node.common.requests.refusals`). Since level 16."""

    id: Count
    request: Annotated[bytes, Meta(max_length=16)]

    replies = (RefusalsReply,)


class ClockAsk(PeerMessage, frozen=True, tag=63):
    """Reports the sender's system clock, and asks for a `ClockReading`."""

    wall_ms: Count


class ClockReading(PeerMessage, frozen=True, tag=64):
    """The sender's system clock when it received a `ClockAsk`."""

    wall_ms: Count
