"""Decides how many bytes may be in flight on a link, from the rate at which they are acknowledged.

    window = acknowledged rate × (round trip without the queue + `QUEUE_TARGET_MS`) + a share of `_FAIRNESS_BYTES`

For example, 500 KB/s and 80 ms give 62 KB: 40 KB fill the link, and the rest waits about 40 ms in front of it. If a
second node starts to send, each sees half the rate, and halves its window. While there is no queue, the window doubles
in each round trip.

The queue is the amount by which a round trip exceeds the shortest recent one. A queue that never empties would come to
look like distance. So all nodes let it drain periodically, at the same time on their wall clocks.
"""

from math import inf
from typing import Final

from quorate.base.limits import KIB, LINK_WINDOW_BYTES_MAX

QUEUE_TARGET_MS: Final = 40.0
"""The delay that bulk traffic may add to other messages. The failure detector tolerates it in both directions."""
WINDOW_BYTES_MIN: Final = 2 * KIB
_INITIAL_BYTES: Final = 96 * KIB
"""The first windows of all senders together."""
_FAIRNESS_BYTES: Final = 6 * KIB
"""Divided equally among the senders. That favours small windows, so they converge on equal shares."""
_LATE_FOR_MS: Final = 750.0
"""The window shrinks if all acknowledgements have been late for this long. A busy receiver delays many of them,
whatever the window, but only a queue delays every one."""
_MEAN_QUEUE_MAX_MS: Final = 2 * QUEUE_TARGET_MS
"""Above this mean delay, the window shrinks immediately. With a backlog in both directions, traffic comes in bursts,
whose first bytes are never late."""
_MEAN_WEIGHT: Final = 0.1
_NO_DOUBLING_MS: Final = 5_000.0
"""For this long after a queue, the window grows gently. Doubling would overflow the routers' buffers."""
_JITTER_MAX_MS: Final = QUEUE_TARGET_MS
"""Busy hosts delay both directions. So the acknowledgements' mean delay, up to this limit, is excused outward too."""
_DRAIN_INTERVAL_MS: Final = 20_000
_DRAIN_MS: Final = 1_000
_DRAIN_FRACTION: Final = 0.6
_UNUSED_HALF_LIFE_MS: Final = 10_000.0
"""A window that is not filled shrinks, because other senders may have taken its share."""


class Window:
    """The congestion window of one link."""

    def __init__(self, now_ms: float, senders: int) -> None:
        """`senders` is the number of nodes that may share the link."""
        self._initial_bytes = max(WINDOW_BYTES_MIN, _INITIAL_BYTES / senders)
        self._fairness_bytes = _FAIRNESS_BYTES / senders
        self._size_bytes = self._initial_bytes
        self._filled_ms = now_ms
        self._late_since_ms = inf
        self._mean_queue_ms = 0.0
        self._jitter_ms = 0.0
        self._queue_seen_ms = -inf
        self._period_began_ms = now_ms
        self._distance_ms = inf
        """The shortest round trip in this period of `_DRAIN_INTERVAL_MS` and the one before."""
        self._period_distance_ms = inf

    def limit_bytes(self, now_ms: float, wall_ms: int) -> int:
        """The bytes that may be in flight now."""
        unused_ms = now_ms - self._filled_ms
        if unused_ms > _UNUSED_HALF_LIFE_MS:
            self._filled_ms = now_ms
            self._size_bytes = max(self._initial_bytes, self._size_bytes * 0.5 ** (unused_ms / _UNUSED_HALF_LIFE_MS))
        if wall_ms % _DRAIN_INTERVAL_MS < _DRAIN_MS and now_ms - self._queue_seen_ms < 2 * _DRAIN_MS:
            without_queue = self._size_bytes * self._distance_ms / (self._distance_ms + QUEUE_TARGET_MS)
            return max(WINDOW_BYTES_MIN, int(_DRAIN_FRACTION * without_queue))
        return int(self._size_bytes)

    def bytes_within(self, duration_ms: float) -> int:
        """About how many bytes a full link carries in this time, or 0 before the first acknowledgement."""
        return int(self._size_bytes * duration_ms / (self._distance_ms + QUEUE_TARGET_MS))

    @property
    def was_congested(self) -> bool:
        return self._queue_seen_ms > -inf

    def on_filled(self, now_ms: float) -> None:
        self._filled_ms = now_ms

    def on_acknowledged(self, size_bytes: int, round_trip_ms: float, return_queue_ms: float, now_ms: float) -> None:
        """Note that `size_bytes` were acknowledged within one round trip. Of that time, the acknowledgement has spent
        `return_queue_ms` behind traffic in the other direction, which a smaller window would not shorten."""
        outward_ms = max(0.0, round_trip_ms - return_queue_ms)
        self.note_distance(outward_ms, now_ms)
        self._jitter_ms += _MEAN_WEIGHT * (min(return_queue_ms, _JITTER_MAX_MS) - self._jitter_ms)
        queue_ms = max(0.0, outward_ms - self._distance_ms - self._jitter_ms)
        self._mean_queue_ms += _MEAN_WEIGHT * (queue_ms - self._mean_queue_ms)
        is_bursty = self._mean_queue_ms > _MEAN_QUEUE_MAX_MS
        if queue_ms <= QUEUE_TARGET_MS:
            self._late_since_ms = inf
            wanted = 2.0 * size_bytes
            if is_bursty or queue_ms > QUEUE_TARGET_MS / 4 or now_ms - self._queue_seen_ms < _NO_DOUBLING_MS:
                wanted = min(wanted, self._size_for(size_bytes, round_trip_ms, queue_ms))
            self._size_bytes = min(LINK_WINDOW_BYTES_MAX, max(self._size_bytes, wanted))
            return
        self._late_since_ms = min(self._late_since_ms, now_ms)
        if is_bursty or now_ms - self._late_since_ms >= _LATE_FOR_MS:
            self._queue_seen_ms = now_ms
            wanted = self._size_for(size_bytes, round_trip_ms, min(queue_ms, self._mean_queue_ms))
            self._size_bytes = max(WINDOW_BYTES_MIN, self._size_bytes / 2, min(wanted, LINK_WINDOW_BYTES_MAX))

    def _size_for(self, size_bytes: int, round_trip_ms: float, queue_ms: float) -> float:
        return size_bytes / round_trip_ms * (round_trip_ms - queue_ms + QUEUE_TARGET_MS) + self._fairness_bytes

    def on_unacknowledged(self) -> None:
        self._size_bytes = max(min(self._size_bytes, self._initial_bytes), self._size_bytes / 2)

    def note_distance(self, round_trip_ms: float, now_ms: float) -> None:
        if now_ms - self._period_began_ms > _DRAIN_INTERVAL_MS:
            self._period_began_ms = now_ms
            self._distance_ms = self._period_distance_ms
            self._period_distance_ms = inf
        self._period_distance_ms = min(self._period_distance_ms, round_trip_ms)
        self._distance_ms = min(self._distance_ms, round_trip_ms)
