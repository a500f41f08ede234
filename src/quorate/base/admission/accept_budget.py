"""Lets new connections in promptly, but within a part of a busy node's processor time.

A connection costs more than a cheap request, and each client that times out opens another. Accepting them all would
leave no time for requests. Those that are not accepted wait in the kernel, which costs nothing.
"""

from typing import Final

from quorate.base.admission.backlog import REVIEW_MS
from quorate.base.admission.fair_queue import FairQueue

PLAIN_COST_MS: Final = 0.2
TLS_COST_MS: Final = 1.2
DEPARTED_COST_MS: Final = 0.03
"""Roughly the processor time for a connection. Most of it is spent later, so it is not measured."""
PAUSE_MS: Final = 10.0
_ITERATION_MS: Final = 8.0
_BURST_MS: Final = 100.0
_PART_WHEN_FULL: Final = 0.5
_PART_AT_PEAK: Final = 0.08
"""The part of the processor time that new connections get while other clients wait, and while those also give up
or a port is at its limit."""
_WAIT_PART_OF_TIMEOUT: Final = 0.2


class AcceptBudget:
    """The budget of one port. Call `refill` in each iteration, and then accept while `may_accept`."""

    def __init__(self, queue: FairQueue, now_ms: float, processor_ms: float) -> None:
        self._queue = queue
        self._left_ms = _BURST_MS
        self._kept_for_later_ms = 0.0
        self._refilled_ms = now_ms
        self._processor_ms = processor_ms
        self._reported_late_ms = now_ms - REVIEW_MS

    def refill(self, now_ms: float, processor_ms: float) -> None:
        """`processor_ms` is the processor time that the node has used so far."""
        queue = self._queue
        used_ms = processor_ms - self._processor_ms
        if queue.is_full():
            gained_ms = (_PART_AT_PEAK if queue.is_losing_clients() else _PART_WHEN_FULL) * used_ms
        elif queue.is_peak:
            gained_ms = max(_PART_WHEN_FULL * used_ms, _PART_AT_PEAK * (now_ms - self._refilled_ms))
        else:
            gained_ms = _BURST_MS
        self._left_ms = min(_ITERATION_MS if queue.is_peak else _BURST_MS, self._left_ms + gained_ms)
        self._kept_for_later_ms = max(0.0, self._left_ms - _ITERATION_MS)
        self._refilled_ms = now_ms
        self._processor_ms = processor_ms

    def may_accept(self) -> bool:
        return self._left_ms > self._kept_for_later_ms

    def spend(self, cost_ms: float) -> None:
        self._left_ms -= cost_ms

    def lateness(self, waited_ms: float) -> float:
        """Return the argument for `Backlog.on_late_client` if a client has waited too long to be accepted, or else 0.
        The clients behind it have waited as long, so this reports at most one in each `REVIEW_MS`."""
        if not self._queue.is_peak or self._refilled_ms - self._reported_late_ms < REVIEW_MS:
            return 0.0
        lateness = waited_ms / (_WAIT_PART_OF_TIMEOUT * self._queue.departures.typical_wait_ms)
        if lateness <= 1:
            return 0.0
        self._reported_late_ms = self._refilled_ms
        return lateness

    def is_used_up(self) -> bool:
        """True if the port must pause for `PAUSE_MS`."""
        return self._left_ms <= 0
