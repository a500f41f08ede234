"""Divides a limit's excess among the members, so that the best victims of the whole cluster go first.

A key's *rank* is the Unix time of its last use, or of its expiry. Each member that evicts describes its keys in a
`RankHistogram`, which travels with its size (`limit_survey`). Every member merges the histograms, and finds the
*cutoff*: the rank below which the keys add up to the excess. Its share is its part of those keys.

A histogram may be outdated, since keys are used all the time. It then shows them as older than they are. Its member
gets too large a share, finds no victims near the cutoff, and samples again. No other member evicts in their place.
"""

from collections.abc import Iterator
from itertools import groupby
from math import inf
from operator import itemgetter
from typing import Final, NamedTuple

from quorate.node.common.limits.limit_survey import Measure

AGE_TOLERANCE: Final = 0.25
STALL_MS_MAX: Final = 8_000
"""Longer than a failover, and shorter than `cache_ceiling.WAIT_MS_MAX`."""
_BY_SIZE_MS: Final = 2_000
_UNSAMPLED_SHARE: Final = 0.02
"""The cutoff covers at least this share of the bytes that no sample has seen. Rarer victims take too long to find."""


class Share(NamedTuple):
    fraction: float
    """This node's part of the cluster's excess."""
    rank_max: float
    """Keys of a higher rank must stay."""


NO_SHARE: Final = Share(0, 0)


def similar_rank_max(rank: int, now_ms: int) -> float:
    """The highest rank whose idle time, or remaining TTL, is about the same as that of `rank`."""
    return rank + AGE_TOLERANCE * abs(now_ms - rank)


def share_by_size(measure: Measure) -> Share:
    return Share(measure.own_bytes / max(1, measure.evictable_bytes), inf)


def share_by_rank(measure: Measure, excess_bytes: int, own: int, now_ms: int) -> Share:
    """No member has a share until all evictable keys are described, because the others may be the best victims."""
    described = {tuple(replicas) for one in measure.histograms for replicas in one.replicas}
    if not described.issuperset(measure.evictable_by_replicas):
        return NO_SHARE
    wanted = max(excess_bytes, _UNSAMPLED_SHARE * sum([one.unsampled_bytes for one in measure.histograms]))
    missing = wanted
    own_bytes = 0.0
    for rank, group in groupby(sorted(_bins_of(measure)), itemgetter(0)):
        tied = list(group)
        tied_bytes = sum([size for _, _, size in tied])
        own_bytes += min(1, missing / tied_bytes) * sum([size for _, member, size in tied if member == own])
        missing -= tied_bytes
        if missing <= 0:
            return Share(own_bytes / wanted, similar_rank_max(rank, now_ms))
    return Share(own_bytes / wanted, inf)


def _bins_of(measure: Measure) -> Iterator[tuple[int, int, int]]:
    """Yield each bin's rank, member and bytes. What was written after a sample forms another bin."""
    for one in measure.histograms:
        held_bytes = sum([measure.evictable_by_replicas.get(tuple(replicas), 0) for replicas in one.replicas])
        new_bytes = held_bytes - one.blocked_bytes - sum([size for _, size in one.bins])
        for rank, size in [*one.bins, (one.new_rank, new_bytes)]:
            if size > 0:
                yield rank, one.member, size


class StallWatch:
    """Notices when an excess lasts and no member makes progress, as when every key is in constant use."""

    def __init__(self, now_ms: float) -> None:
        self._progress_by_member: dict[int, int] = {}
        self._since_ms = now_ms

    def is_stalled(self, measure: Measure, now_ms: float) -> bool:
        """True if the members should evict by size for a moment."""
        has_progress = False
        for one in measure.histograms:
            has_progress |= self._progress_by_member.get(one.member, 0) != one.progress
            self._progress_by_member[one.member] = one.progress
        if has_progress or now_ms - self._since_ms > STALL_MS_MAX + _BY_SIZE_MS:
            self._since_ms = now_ms
        return now_ms - self._since_ms > STALL_MS_MAX
