"""Watches a node's queue, and decides whether the node is *overloaded*, for reports. It never affects admission.

A queue alone is no overload, because an import keeps it full and is served well. A period of one second is *strained*
if a busy node loses clients to timeouts, refuses requests, or lets a client wait for a second. The node is overloaded
while three of its last five periods are strained. So one stall does not count, and a report is calm again about three
seconds after a peak.

Requests cost nothing here. The meter reads counters, and looks at the connections once in each busy period.
"""

from collections import Counter, deque
from dataclasses import dataclass, field
from typing import Final

from quorate.base.admission.fair_queue import FairQueue

PERIODS_KEPT: Final = 5
SOURCES_KEPT: Final = 16
"""The most users, and the most addresses, that one period names."""
_PERIOD_MS: Final = 950.0
"""Ten ticks, even if they are a little early."""
_STRAINED_PERIODS_MIN: Final = 3
_DEPARTURES_MIN: Final = 3
_LONG_WAIT_MS: Final = 1_000.0
_LATE_TICK_MS: Final = 150.0
"""A longer gap between ticks shows a busy node, even if its clients are too few to fill the window."""


@dataclass
class Demand:
    """The requests that run or wait at one moment. A waiting connection counts as one request."""

    requests: int = 0
    waiting: int = 0
    longest_wait_ms: float = 0.0
    by_user: dict[str, int] = field(default_factory=dict)
    """The default user's name is empty."""
    by_address: dict[str, int] = field(default_factory=dict)


@dataclass
class Period:
    duration_ms: float
    departures: int
    refusals: int
    demand: Demand
    is_strained: bool


class OverloadMeter:
    """Call `tick` ten times a second."""

    def __init__(self, queue: FairQueue, now_ms: float) -> None:
        self._queue = queue
        self.periods: deque[Period] = deque(maxlen=PERIODS_KEPT)
        """The last periods, or none if none of them was strained."""
        self.is_overloaded = False
        self.overloaded_ms = 0.0
        """The total time for which the node has been overloaded."""
        self._began_ms = now_ms
        self._ticked_ms = now_ms
        self._earlier_departures = 0
        self._earlier_refusals = 0
        self._was_late = False
        self._demand: Demand | None = None
        """The open period's sample, once clients have had to wait in it."""

    def tick(self, now_ms: float, refusals: int) -> None:
        """`refusals` is the number of requests that the node has shed since it started."""
        self._was_late = self._was_late or now_ms - self._ticked_ms > _LATE_TICK_MS
        self._ticked_ms = now_ms
        if self._demand is None and self._queue.is_full():
            self._demand = self._measure_demand(now_ms)
        if now_ms - self._began_ms >= _PERIOD_MS:
            self._end_period(now_ms, refusals)

    def count_waiting(self) -> int:
        """Count the connections that wait. A crowd that is about to give up waits even if the queue is not full."""
        if not (self._queue.is_full() or self._queue.is_peak):
            return 0
        return sum(seat in seat.share.waiting for seat in self._queue.seats())

    def _end_period(self, now_ms: float, refusals: int) -> None:
        duration_ms = now_ms - self._began_ms
        departed = self._queue.departures.total - self._earlier_departures
        refused = refusals - self._earlier_refusals
        if self._demand is None and self.count_waiting():
            self._demand = self._measure_demand(now_ms)
        # Clients that give up on an idle node are waiting for something else, such as a quorum.
        loses_clients = departed >= _DEPARTURES_MIN and (self._demand is not None or self._was_late)
        has_long_wait = self._demand is not None and self._demand.longest_wait_ms >= _LONG_WAIT_MS
        is_strained = (loses_clients and self._queue.is_peak) or has_long_wait or refused > 0
        if is_strained or self.periods:
            demand = self._demand or (self._measure_demand(now_ms) if is_strained else Demand())
            self.periods.append(Period(duration_ms, departed, refused, demand, is_strained))
        strained = sum(period.is_strained for period in self.periods)
        if not strained:
            self.periods.clear()
        self.is_overloaded = strained >= _STRAINED_PERIODS_MIN
        if self.is_overloaded:
            self.overloaded_ms += duration_ms
        self._began_ms = now_ms
        self._earlier_departures += departed
        self._earlier_refusals = refusals
        self._was_late = False
        self._demand = None

    def _measure_demand(self, now_ms: float) -> Demand:
        demand = Demand()
        by_user: Counter[str] = Counter()
        by_address: Counter[str] = Counter()
        for seat in self._queue.seats():
            requests = seat.in_flight
            if seat in seat.share.waiting:
                requests += 1
                demand.waiting += 1
                demand.longest_wait_ms = max(demand.longest_wait_ms, now_ms - seat.waiting_since_ms)
            if requests:
                demand.requests += requests
                by_user[seat.share.user] += requests
                by_address[seat.address.rpartition(":")[0]] += requests
        demand.by_user = dict(by_user.most_common(SOURCES_KEPT))
        demand.by_address = dict(by_address.most_common(SOURCES_KEPT))
        return demand
