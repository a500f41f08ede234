"""Estimates how stale reads are, by Monte Carlo simulation with the measured latencies.

The model is that of Bailis et al. (VLDB 2012, §5), adapted to this store: the coordinator is a replica, and a read asks
only R replicas, including its coordinator.

A *trial* is one write and one read. Its *lag* is how long after the write's acknowledgement the read must start in
order to see the write. A trial uses the same latencies for every R and W, so a larger quorum never gets a longer lag by
chance.

Trials leave out reads on the write's own coordinator, which are never stale. `figures` accounts for them.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence

import msgspec

from quorate.node.common.peers.one_way_latencies import BUCKETS, LatencySampler, bucket_of

REPORTED_DELAYS_MS = (0.0, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1000.0)
"""The times after a write's acknowledgement at which the share of fresh reads is reported."""


class Link(msgspec.Struct, frozen=True):
    """Functions that sample the one-way latencies between a coordinator and one other replica. The `_away` functions
    are for the trip to the replica, and the `_back` functions for the reply.
    """

    write_away: LatencySampler
    write_back: LatencySampler
    read_away: LatencySampler | None = None
    """The latency of a read's trip to the replica, or None if no reads were measured. Reads are then assumed to arrive
    immediately, which is the worst case."""
    read_back: LatencySampler | None = None


def compute_lags(
    commit_ms: float, visible_ms: Sequence[float], acknowledged_ms: Sequence[float], arrives_ms: Sequence[float]
) -> list[list[float]]:
    """The lag for each W and R, as `[w - 1][r - 1]`. A lag of 0 or less means that every read sees the write.

    The first three arguments are measured from the start of the write:
    - `commit_ms`: when the coordinator has stored it.
    - `visible_ms`: when each replica has stored it, in the order in which the read asks them.
    - `acknowledged_ms`: when each other replica's acknowledgement arrives.

    `arrives_ms` is how long the read takes to reach each replica.
    """
    seen_from = []
    least = visible_ms[0] - arrives_ms[0]
    for visible, arrives in zip(visible_ms, arrives_ms, strict=True):
        least = min(least, visible - arrives)
        seen_from.append(least)
    return [[seen - answered for seen in seen_from] for answered in sorted([commit_ms, *acknowledged_ms])]


class LagCounts:
    """Histograms of the lags for one combination of R and W with R + W ≤ N, where reads can be stale."""

    def __init__(self) -> None:
        self.by_time = [0] * (len(REPORTED_DELAYS_MS) + 1)
        """A histogram of the lags with `REPORTED_DELAYS_MS` as its upper bounds. The last entry counts the lags above
        all of them."""
        self.lags = [0] * (BUCKETS + 1)
        """A finer histogram. Entry 0 counts the lags of 0 or less, and entry i + 1 those for which `bucket_of` returns
        i."""

    def add(self, lag_ms: float) -> None:
        if lag_ms <= 0.0:
            self.by_time[0] += 1
            self.lags[0] += 1
        else:
            self.by_time[bisect_left(REPORTED_DELAYS_MS, lag_ms)] += 1
            self.lags[bucket_of(lag_ms) + 1] += 1


class Trials:
    """Runs the trials for one kind of bucket, for all R and W together."""

    def __init__(self, commit: LatencySampler, groups: Sequence[Sequence[Link]], random: Callable[[], float]) -> None:
        """`commit` samples the duration of a local write. Each of `groups` has the links to the other replicas of one
        partition. All groups have the same size, and the trials use them in turn."""
        self.others = len(groups[0])
        """The number of replicas besides the coordinator."""
        assert all(len(group) == self.others for group in groups)
        self.replicas = n = self.others + 1
        self.done = 0
        """The number of trials that have run."""
        self.lag_counts = {(r, w): LagCounts() for r in range(1, n + 1) for w in range(1, n + 1) if r + w <= n}
        self.write_waits = [[0] * BUCKETS for _ in range(n)]
        """At index w - 1, the histogram of how long puts wait for their acknowledgements."""
        self.read_waits = [[0] * BUCKETS for _ in range(n)]
        """At index r - 1, the histogram of how long gets wait for other replicas."""
        self.has_read_latencies = all(link.read_away is not None for group in groups for link in group)
        self._draw_commit_ms = commit
        self._link_groups = groups
        self._random = random

    def run(self, trials: int) -> None:
        for _ in range(trials):
            self._run_trial(self._link_groups[self.done % len(self._link_groups)])
            self.done += 1

    def _run_trial(self, group: Sequence[Link]) -> None:
        random = self._random
        commit_ms = self._draw_commit_ms(random())
        visible_ms = [link.write_away(random()) for link in group]
        acknowledged_ms = [visible + link.write_back(random()) for visible, link in zip(visible_ms, group, strict=True)]
        for waits, answered_ms in zip(self.write_waits, sorted([commit_ms, *acknowledged_ms]), strict=True):
            waits[bucket_of(answered_ms)] += 1
        order = self._shuffle_replicas()
        self._note_read_waits(group, order)
        if not order:
            return
        # The first replica in `order` coordinates the read. It asks the remaining replicas in random order. These
        # include the write's coordinator, which has the index -1.
        asked = order[1:]
        asked.insert(int(random() * (len(asked) + 1)), -1)
        visible_in_order = [visible_ms[order[0]]]
        arrives_ms = [0.0]
        for place in asked:
            visible_in_order.append(commit_ms if place < 0 else visible_ms[place])
            # Only this node's latencies are measured, so assume that the read's coordinator has the same ones.
            read_away = group[order[0] if place < 0 else place].read_away
            arrives_ms.append(0.0 if read_away is None else read_away(random()))
        found = compute_lags(commit_ms, visible_in_order, acknowledged_ms, arrives_ms)
        for (r, w), counts in self.lag_counts.items():
            counts.add(found[w - 1][r - 1])

    def _shuffle_replicas(self) -> list[int]:
        """The indexes of the other replicas, in random order."""
        order = list(range(self.others))
        for place in range(self.others - 1, 0, -1):
            other = int(self._random() * (place + 1))
            order[place], order[other] = order[other], order[place]
        return order

    def _note_read_waits(self, group: Sequence[Link], order: Sequence[int]) -> None:
        """Record how long a get on this node waits for each r, if it asks the other replicas in `order`."""
        if not self.has_read_latencies:
            return
        random = self._random
        longest_ms = 0.0
        self.read_waits[0][0] += 1
        for place, waits in zip(order, self.read_waits[1:], strict=True):
            link = group[place]
            assert link.read_away is not None and link.read_back is not None
            longest_ms = max(longest_ms, link.read_away(random()) + link.read_back(random()))
            waits[bucket_of(longest_ms)] += 1
