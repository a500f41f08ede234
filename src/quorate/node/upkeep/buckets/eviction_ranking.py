"""Orders a sample by a limit's policy, and summarises it for other members (`node.common.limits.eviction_shares`)."""

from operator import attrgetter, itemgetter
from typing import Final

from quorate.base.ranges import COUNT_MAX
from quorate.metadata.size_limits import SizeLimit
from quorate.node.common.limits.eviction_shares import similar_rank_max
from quorate.node.common.limits.messages import RANK_BINS_MAX, RankHistogram
from quorate.node.upkeep.buckets.eviction_sampler import Candidate, Coverage
from quorate.replica.sizes.meter import NEVER

CANDIDATES_MAX: Final = 32_768
"""A larger sample keeps only its better half."""
_SAMPLED_PER_VICTIM: Final = 4
_EQUAL_BINS: Final = 32
_EXPIRED_RANK: Final = 0
"""A key counts towards the limit for a while after it has expired. No live key must go in its place."""


def ranks_by_expiry(limit: SizeLimit) -> bool:
    return limit.evicts_by_expiry and limit.evicts_only_expiring


def rank_candidates(limit: SizeLimit, candidates: list[Candidate], now_ms: int) -> list[tuple[int, Candidate]]:
    """Pair each candidate with its rank, best victim first."""
    expired = [(_EXPIRED_RANK, one) for one in candidates if NEVER < one.expiry_ms <= now_ms]
    live = [one for one in candidates if not NEVER < one.expiry_ms <= now_ms]
    if ranks_by_expiry(limit):
        return expired + sorted([(one.expiry_ms, one) for one in live], key=itemgetter(0))
    live.sort(key=attrgetter("written_ms"))
    live.sort(key=attrgetter("used_ms"))
    if not limit.evicts_by_expiry:
        return expired + [(one.used_ms, one) for one in live]
    # Keys with a TTL only exchange places. Always preferring them would let the others take over the cache.
    expiring = iter(sorted([one for one in live if one.expiry_ms], key=attrgetter("expiry_ms")))
    return expired + [(one.used_ms, next(expiring) if one.expiry_ms else one) for one in live]


class Ranking:
    """The victims and the histogram from one complete sample."""

    def __init__(self, limit: SizeLimit, candidates: list[Candidate], coverage: Coverage, now_ms: int) -> None:
        self._limit = limit
        self.coverage = coverage
        ranked = rank_candidates(limit, candidates, now_ms)
        self.victims = ranked[: -(-coverage.keys // _SAMPLED_PER_VICTIM)][::-1]
        """The best quarter, with their ranks. The next one is last."""
        self._bins = [(rank, round(size * coverage.scale)) for rank, size in _fill_bins(ranked, coverage, now_ms)]
        self._new_rank = coverage.began_ms
        if ranks_by_expiry(limit):  # New keys may have any TTL. Assume the shortest that the sample has.
            self._new_rank = next((rank for rank, _ in ranked if rank != _EXPIRED_RANK), COUNT_MAX)

    def has_victim(self, rank_max: float) -> bool:
        return bool(self.victims) and self.victims[-1][0] <= rank_max

    def subtract(self, freed_bytes: int) -> None:
        while self._bins and freed_bytes >= self._bins[0][1]:
            freed_bytes -= self._bins.pop(0)[1]
        if self._bins:
            self._bins[0] = (self._bins[0][0], self._bins[0][1] - freed_bytes)

    def histogram(self, member: int, progress: int) -> RankHistogram:
        coverage = self.coverage
        return RankHistogram(
            limit=self._limit.name,
            member=member,
            progress=progress,
            replicas=sorted(map(list, coverage.replicas)),
            bins=list(self._bins),
            new_rank=self._new_rank,
            blocked_bytes=round(coverage.blocked_bytes * coverage.scale),
            unsampled_bytes=round(coverage.size_bytes * (coverage.scale - 1)),
        )


def _fill_bins(ranked: list[tuple[int, Candidate]], coverage: Coverage, now_ms: int) -> list[tuple[int, int]]:
    """Group neighbours of a similar rank. A last bin has the candidates that a large sample has discarded."""
    ranks: list[int] = []
    sizes: list[int] = []
    bin_bytes = coverage.size_bytes / _EQUAL_BINS
    rank_max = -1.0
    for rank, one in ranked:
        if (rank > rank_max or sizes[-1] >= bin_bytes) and len(ranks) < RANK_BINS_MAX - 1:
            ranks.append(rank)
            sizes.append(0)
            rank_max = similar_rank_max(rank, now_ms)
        sizes[-1] += one.size_bytes
    discarded = [(ranked[-1][0], coverage.size_bytes - sum(sizes))] if coverage.keys > len(ranked) else []
    return [*zip(ranks, sizes, strict=True), *discarded]
