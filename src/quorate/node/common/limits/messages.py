"""The messages about sizes and eviction."""

from typing import Annotated, Final

from msgspec import Meta, Struct

from quorate.base.ranges import (
    Bucket,
    Count,
    Number,
    Numbers,
    StorageKey,
)
from quorate.metadata.users import PATTERNS_MAX
from quorate.net.messages import PeerMessage, PeerReply

USES_KEYS_MAX: Final = 256
RANK_BINS_MAX: Final = 256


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
    """Describes the keys that `member` may evict for a limit (`node.common.limits.eviction_shares`)."""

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
    """Asks for a member's part of a survey (`node.common.limits.limit_survey`). Since level 13."""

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
    """Asks a replica when clients have last used these keys (`node.common.limits.key_uses`). Since level 13."""

    id: Count
    keys: Annotated[list[StorageKey], Meta(max_length=USES_KEYS_MAX)]
    used_ms: Annotated[list[Count], Meta(max_length=USES_KEYS_MAX)] = []
    """The uses that the asker knows. The replica keeps them, in case the asker fails. Since level 14."""

    replies = (UsesReply,)
