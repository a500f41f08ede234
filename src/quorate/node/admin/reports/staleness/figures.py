"""Turns simulated writes and reads (`trials`) into a document: how fresh reads are and how long requests wait, for each
R and W.

A read is *fresh* if it sees the write. The field `fresh` assumes that each replica is equally likely to coordinate a
read. So one read in N runs on the write's coordinator, and always sees the write. `fresh_elsewhere` leaves those reads
out.

If k measurements show no stale read, up to 3/k of reads may still be stale, at 95% confidence. That is the document's
`resolution`. If R + W > N, reads are `certain` to be fresh, because the quorums overlap.
"""

from collections.abc import Sequence
from itertools import accumulate
from typing import Any

from quorate.base.limits import STALENESS_PEER_SAMPLES_MIN
from quorate.base.measures import QUANTILES
from quorate.node.admin.reports.staleness.trials import REPORTED_DELAYS_MS, LagCounts, Link, Trials
from quorate.node.common.peers.one_way_latencies import (
    BUCKET_LOWER_BOUNDS_MS,
    LatencySampler,
    LatencySummary,
    RoundTrips,
    merge_round_trips,
)

FRESHNESS_QUANTILES = {"p99": 0.99, "p999": 0.999, "p9999": 0.9999}
RULE_OF_THREE = 3.0
"""An event that was not seen in k samples has a probability below 3/k, at 95% confidence."""
_ZERO_WAIT_QUANTILES = dict.fromkeys(QUANTILES, 0.0)
"""The quantiles of the waiting time for a get with r=1. All are zero, because it waits for no other replica."""


def links_of(measured: LatencySummary, peers: Sequence[int]) -> dict[int, Link]:
    """The latency distributions to each of `peers`. For a peer with too few measurements, those of all peers are
    pooled.

    `measured` must include writes. If it has too few reads, the result has no read latencies.
    """
    has_reads = sum(round_trips.count for round_trips in measured.reads.values()) >= STALENESS_PEER_SAMPLES_MIN
    writes, reads = (
        _samplers_by_peer(measured.writes, peers),
        _samplers_by_peer(measured.reads, peers) if has_reads else {},
    )
    return {peer: Link(*writes[peer], *reads.get(peer, ())) for peer in peers}


def _samplers_by_peer(
    by_peer: dict[int, RoundTrips], peers: Sequence[int]
) -> dict[int, tuple[LatencySampler, LatencySampler]]:
    known = {peer: by_peer[peer] for peer in peers if peer in by_peer}
    found = {peer: trips.draws() for peer, trips in known.items() if trips.count >= STALENESS_PEER_SAMPLES_MIN}
    if len(found) < len(peers):
        together = merge_round_trips(by_peer.values()).draws()
        found |= {peer: together for peer in peers if peer not in found}
    return found


def configurations(trials: Trials, r: int, w: int) -> list[dict[str, Any]]:
    """Return the freshness and latency figures for every combination of R and W. The bucket's own `r` and `w` are
    marked as current.
    """
    n = trials.replicas
    read_waits = [_ZERO_WAIT_QUANTILES, *(_quantiles(waits) for waits in trials.read_waits[1:])]
    write_waits = [_quantiles(waits) for waits in trials.write_waits]
    return [
        {
            "r": other_r,
            "w": other_w,
            "current": (other_r, other_w) == (r, w),
            **_freshness_figures(trials.lag_counts.get((other_r, other_w)), n, trials.done),
            "read_wait_ms": read_waits[other_r - 1],
            "write_wait_ms": write_waits[other_w - 1],
        }
        for other_r in range(1, n + 1)
        for other_w in range(1, n + 1)
    ]


def resolution(trials: Trials, measurements: int) -> float:
    """The smallest fraction of stale reads that the estimate can detect, given the number of trials and of
    measurements."""
    return round(RULE_OF_THREE / max(1, min(trials.done, measurements)), 6)


def _freshness_figures(counts: LagCounts | None, n: int, trials: int) -> dict[str, Any]:
    """The freshness figures for one combination of R and W. `counts` is None if R + W > N, where every read is
    fresh."""
    if counts is None:
        sure = [1.0] * len(REPORTED_DELAYS_MS)
        return {
            "certain": True,
            "fresh": sure,
            "fresh_elsewhere": sure,
            "fresh_within_ms": dict.fromkeys(FRESHNESS_QUANTILES, 0.0),
        }
    elsewhere = [seen / trials for seen in list(accumulate(counts.by_time))[: len(REPORTED_DELAYS_MS)]]
    # `counts` omits the one read in n that runs on the write's coordinator, which is always fresh. So scale each target
    # share to the remaining reads.
    within = {
        name: _quantile_ms(counts.lags, 1.0 - (1.0 - share) * n / (n - 1))
        for name, share in FRESHNESS_QUANTILES.items()
    }
    return {
        "certain": False,
        "fresh": [round((1.0 + (n - 1) * share) / n, 6) for share in elsewhere],
        "fresh_elsewhere": [round(share, 6) for share in elsewhere],
        "fresh_within_ms": within,
    }


def _quantile_ms(lags: Sequence[int], share: float) -> float:
    """The quantile `share` of the histogram `lags`, in milliseconds, rounded up to the end of its histogram bucket."""
    left = share * sum(lags)
    for index, count in enumerate(lags):
        left -= count
        if left <= 1e-9:
            return BUCKET_LOWER_BOUNDS_MS[index]
    return BUCKET_LOWER_BOUNDS_MS[-1]


def _quantiles(counts: Sequence[int]) -> dict[str, float] | None:
    """The `QUANTILES` of a latency histogram, each rounded up to the end of its histogram bucket. None if the histogram
    is empty."""
    total = sum(counts)
    if not total:
        return None
    return {name: _quantile_ms([0, *counts], share) for name, share in QUANTILES.items()}
