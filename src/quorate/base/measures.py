"""Counts the outcomes and latencies of the requests that a node coordinates.

Latency is judged at the 99.9th percentile (SOSP 2007, §2.2), so it is kept in a histogram. Each doubling of latency is
split into `BUCKETS_PER_DOUBLING` buckets, which bounds the error at 25%. An HDR histogram would cost twenty times as
much in Python, and a sample of recent requests would miss the rare slow ones.

Histograms are never reset. Recent quantiles are computed on request, by subtracting an earlier copy.
"""

from collections.abc import Sequence
from typing import Final

BUCKETS_PER_DOUBLING: Final = 4
"""The number of histogram buckets for each doubling of latency."""
LOWEST_EXPONENT: Final = -5
HIGHEST_EXPONENT: Final = 16
LOWEST_MS: Final = 2.0**LOWEST_EXPONENT
BOUNDS_MS: Final[tuple[float, ...]] = tuple(
    2.0**exponent * (BUCKETS_PER_DOUBLING + step + 1) / BUCKETS_PER_DOUBLING
    for exponent in range(LOWEST_EXPONENT, HIGHEST_EXPONENT)
    for step in range(BUCKETS_PER_DOUBLING)
)
"""The exclusive upper bound of each bucket. One further bucket holds all larger latencies."""
BUCKETS: Final = len(BOUNDS_MS) + 1
"""The number of buckets in a latency histogram."""
WINDOW_MS: Final = 10_000.0
"""The shortest period over which `RecentLatencies` computes its quantiles."""
QUANTILES: Final = {"p50": 0.5, "p99": 0.99, "p999": 0.999}

GET_RESULTS: Final = ("ok", "siblings", "not_found", "caller", "unavailable", "overloaded", "unknown")
"""The outcomes of gets: one value, siblings, no value, or a kind of `Failure`."""
PUT_RESULTS: Final = ("ok", "caller", "unavailable", "overloaded", "unknown")


def _histogram_bucket_of(latency_ms: float) -> int:
    scaled = latency_ms / LOWEST_MS
    if scaled < 1.0:
        return 0
    first = 0
    while first < BUCKETS - 1:  # In compiled code, this loop is faster than `math.frexp`.
        if scaled < 2.0:
            return first + int((scaled - 1.0) * BUCKETS_PER_DOUBLING)
        first, scaled = first + BUCKETS_PER_DOUBLING, scaled / 2
    return first


class LatencyHistogram:
    def __init__(self) -> None:
        self.counts = [0] * BUCKETS
        self.sum_ms = 0.0

    def record(self, latency_ms: float, weight: int = 1) -> None:
        """Count `weight` requests with this latency (≥ 0)."""
        self.counts[_histogram_bucket_of(latency_ms + 1e-9)] += weight
        self.sum_ms += latency_ms * weight

    @property
    def count(self) -> int:
        return sum(self.counts)


def quantile_ms(counts: Sequence[int], quantile: float) -> float | None:
    """The upper bound of the bucket that holds this quantile, or None if there were no requests."""
    total = sum(counts)
    if not total:
        return None
    left = quantile * total
    for index, count in enumerate(counts):
        left -= count
        if count and left <= 1e-9 * total:
            return BOUNDS_MS[min(index, len(BOUNDS_MS) - 1)]
    return BOUNDS_MS[-1]


class RecentLatencies:
    """A histogram's quantiles for the last one or two `WINDOW_MS`, or for longer if `describe` is called rarely."""

    def __init__(self, histogram: LatencyHistogram, now_ms: float) -> None:
        self._histogram = histogram
        self._older_snapshot = self._newer_snapshot = (now_ms, [0] * BUCKETS)

    def describe(self, now_ms: float) -> dict[str, float | None]:
        """`p50`, `p99` and `p999` in milliseconds (None without requests), their `count`, and the period `window_s`."""
        if now_ms - self._newer_snapshot[0] >= WINDOW_MS:
            self._older_snapshot, self._newer_snapshot = self._newer_snapshot, (now_ms, self._histogram.counts.copy())
        since_ms, before = self._older_snapshot
        counts = [now - then for now, then in zip(self._histogram.counts, before, strict=True)]
        quantiles = {name: quantile_ms(counts, share) for name, share in QUANTILES.items()}
        return {**quantiles, "count": sum(counts), "window_s": round((now_ms - since_ms) / 1000, 1)}


class RequestStatistics:
    """The requests that this node has coordinated or refused. Latency runs from a request's start to its quorum.

    Under load, only a sample of the requests is timed (`dynamo.quorum.request_outcomes`), but all are counted.
    """

    def __init__(self, now_ms: float) -> None:
        self.gets = dict.fromkeys(GET_RESULTS, 0)
        self.internal_gets = dict.fromkeys(GET_RESULTS, 0)
        """Those of the `gets` that were no client's reads (`GetRequest.is_internal`)."""
        self.puts = dict.fromkeys(PUT_RESULTS, 0)
        self.get_latency = LatencyHistogram()
        self.put_latency = LatencyHistogram()
        self.recent = {
            "get": RecentLatencies(self.get_latency, now_ms),
            "put": RecentLatencies(self.put_latency, now_ms),
        }

    def requests(self) -> dict[str, dict[str, int]]:
        """The number of gets and of puts, by outcome."""
        return {"get": self.gets.copy(), "put": self.puts.copy()}


class ListenerStatistics:
    """The counters of the Redis port, which INFO shows."""

    def __init__(self) -> None:
        self.connections_made = 0
        self.connections_rejected = 0
        self.commands_per_s = 0
        self.counts_at_reset: dict[str, float] = {}  # INFO subtracts these after CONFIG RESETSTAT.
        self._commands = 0

    def update_rate(self, commands: int, elapsed_ms: float) -> None:
        """Take the total number of `commands`, `elapsed_ms` after the previous call."""
        self.commands_per_s = int(1000 * (commands - self._commands) / max(1.0, elapsed_ms))
        self._commands = commands
