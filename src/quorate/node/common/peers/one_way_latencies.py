"""Measures how long requests take to reach each replica, and how long the replies take to come back.

Clocks are not synchronised, so only two things can be measured: the round trip, and the *age* of a reply, which is how
much longer it took than the fastest one (`net.age`).

    back = half of the shortest round trip + the age of the reply
    away = round trip - back

The only assumption is that both directions of the shortest round trip take equally long. The resulting error is at most
half of that round trip. The replica's work and all unknown delays count as `away`, so writes seem to become visible
later than they do. Simply halving every round trip would hide the slowest one-way delays, which cause stale reads.

Figures cover the last one or two *windows* of `STALENESS_GENERATION_MS`. Histogram buckets add an error of up to an
eighth. The estimate of stale reads samples each delay independently, so it is too optimistic for large read quorums
when whole nodes stall.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate
from math import inf
from operator import add
from typing import Final, NamedTuple

from quorate.base.limits import STALENESS_GENERATION_MS

LatencySampler = Callable[[float], float]
"""Maps a random number in [0, 1) to a time in milliseconds: the inverse of a distribution function."""

BUCKETS_PER_DOUBLING: Final = 8
"""The number of histogram buckets for each power of two."""
LOWEST_EXPONENT: Final = -6
HIGHEST_EXPONENT: Final = 16
BUCKETS: Final = (HIGHEST_EXPONENT - LOWEST_EXPONENT) * BUCKETS_PER_DOUBLING
"""The number of buckets in a latency histogram."""
BUCKET_LOWER_BOUNDS_MS: Final[tuple[float, ...]] = (
    0.0,
    *(
        2.0 ** (LOWEST_EXPONENT + index // BUCKETS_PER_DOUBLING)
        * (BUCKETS_PER_DOUBLING + index % BUCKETS_PER_DOUBLING)
        / BUCKETS_PER_DOUBLING
        for index in range(1, BUCKETS + 1)
    ),
)
"""The lower bound of each histogram bucket, followed by the upper bound of the last."""


def bucket_of(milliseconds: float) -> int:
    """The histogram bucket of a time, which must not be negative."""
    scaled = milliseconds * (1 << -LOWEST_EXPONENT)
    if scaled < 1.0:
        return 0
    # In the compiled build, this loop finds the power of two faster than `math.frexp` does.
    for first in range(0, BUCKETS, BUCKETS_PER_DOUBLING):
        if scaled < 2.0:
            return first + int((scaled - 1.0) * BUCKETS_PER_DOUBLING)
        scaled /= 2
    return BUCKETS - 1


def make_sampler(counts: Sequence[int], shift_ms: float = 0.0) -> LatencySampler:
    """Build a sampling function (`LatencySampler`) from a non-empty histogram. Samples are uniform within each bucket,
    shifted by `shift_ms`, and never negative."""
    filled = [index for index, count in enumerate(counts) if count]
    assert filled, "the histogram must not be empty"
    ends = list(accumulate(counts[index] for index in filled))
    total = ends[-1]
    slopes = [(BUCKET_LOWER_BOUNDS_MS[index + 1] - BUCKET_LOWER_BOUNDS_MS[index]) / counts[index] for index in filled]
    starts = [BUCKET_LOWER_BOUNDS_MS[index] + shift_ms for index in filled]
    befores = [0, *ends]

    def draw(chance: float) -> float:
        place = chance * total
        bucket = bisect_right(ends, place)
        found = starts[bucket] + (place - befores[bucket]) * slopes[bucket]
        return found if found > 0.0 else 0.0

    return draw


class RoundTrips:
    """Histograms of the round trips to one peer, for reads or for writes, in one window."""

    def __init__(self) -> None:
        self.count = 0
        self.least_ms = inf
        """The least value of a round trip minus the *age* of its reply (how much longer that reply took than the
        fastest one).
        """
        self.age_histogram = [0] * BUCKETS
        """The histogram of the replies' ages."""
        self.remainder_histogram = [0] * BUCKETS
        """The histogram of each round trip minus the age of its reply."""

    def add(self, round_trip_ms: float, age_ms: float) -> None:
        rest_ms = round_trip_ms - age_ms
        rest_ms = max(rest_ms, 0.0)  # Rounding in the two clocks can make it negative.
        self.least_ms = min(self.least_ms, rest_ms)
        self.count += 1
        self.age_histogram[bucket_of(age_ms)] += 1
        self.remainder_histogram[bucket_of(rest_ms)] += 1

    def merge(self, other: RoundTrips) -> None:
        self.count += other.count
        self.least_ms = min(self.least_ms, other.least_ms)
        self.age_histogram = list(map(add, self.age_histogram, other.age_histogram, strict=False))
        self.remainder_histogram = list(map(add, self.remainder_histogram, other.remainder_histogram, strict=False))

    def draws(self) -> tuple[LatencySampler, LatencySampler]:
        """Sampling functions for the two one-way latencies: to the peer, and back."""
        half_ms = self.least_ms / 2
        return make_sampler(self.remainder_histogram, -half_ms), make_sampler(self.age_histogram, half_ms)


def merge_round_trips(parts: Iterable[RoundTrips]) -> RoundTrips:
    whole = RoundTrips()
    for round_trips in parts:
        whole.merge(round_trips)
    return whole


class LatencySummary(NamedTuple):
    """The round trips that were measured in the current and the previous window."""

    writes: dict[int, RoundTrips]
    """The round trips of writes, for each peer that was passed to `OneWayLatencies.measured`."""
    reads: dict[int, RoundTrips]
    write_count: int
    """The number of measured writes to all peers, including peers that are not in `writes`."""
    read_count: int
    window_ms: float
    """The length of the period that the measurements cover."""


class OneWayLatencies:
    """Records the round trips of this node's requests to each peer, in the current and the previous time window."""

    def __init__(self, now_ms: float) -> None:
        self._current_window: tuple[dict[int, RoundTrips], dict[int, RoundTrips]] = ({}, {})
        """The current window, which began at `_current_began_ms`: (writes, reads), each with the round trips by
        peer."""
        self._previous_window: tuple[dict[int, RoundTrips], dict[int, RoundTrips]] = ({}, {})
        self._current_began_ms = now_ms
        self._previous_began_ms = now_ms

    def observe(self, peer: int, read: bool, round_trip_ms: float, age_ms: float, now_ms: float) -> None:
        """Record the round trip of a read or write to `peer`, and the age of its reply."""
        if now_ms - self._current_began_ms >= STALENESS_GENERATION_MS:
            self._begin_next_window(now_ms)
        by_peer = self._current_window[read]
        round_trips = by_peer.get(peer)
        if round_trips is None:
            round_trips = by_peer[peer] = RoundTrips()
        round_trips.add(round_trip_ms, age_ms)

    def measured(self, now_ms: float, peers: Sequence[int]) -> LatencySummary:
        """Summarise the current and the previous window. The result has histograms only for `peers`, but its counts
        cover all peers."""
        if now_ms - self._current_began_ms >= STALENESS_GENERATION_MS:
            self._begin_next_window(now_ms)
        windows = (self._previous_window, self._current_window)
        counts = [
            sum(round_trips.count for both in windows for round_trips in both[kind].values()) for kind in (False, True)
        ]
        by_peer = []
        for kind in (False, True):
            known = {peer: [both[kind][peer] for both in windows if peer in both[kind]] for peer in peers}
            by_peer.append({peer: merge_round_trips(found) for peer, found in known.items() if found})
        return LatencySummary(by_peer[0], by_peer[1], counts[0], counts[1], now_ms - self._previous_began_ms)

    def _begin_next_window(self, now_ms: float) -> None:
        """Begin a new window. The current one is kept as the previous, unless it is too old."""
        fresh = now_ms - self._current_began_ms < 2 * STALENESS_GENERATION_MS
        self._previous_window = self._current_window if fresh else ({}, {})
        self._previous_began_ms = self._current_began_ms if fresh else now_ms
        self._current_window = ({}, {})
        self._current_began_ms = now_ms
