"""Estimates how long a frame was in transit, without synchronised clocks.

Each frame carries its sender's monotonic time. The difference to the receiver's clock is an unknown offset plus the
frame's delay. The smallest difference seen so far serves as the baseline, and a frame's *age* is the amount by which
its difference exceeds the baseline. That is the time that the frame spent in buffers or a stalled event loop. A request
that is older than its remaining time has expired, and can be dropped.

Clocks drift, so the baseline rises by `CLOCK_DRIFT_RATE` as time passes. As a result, if a queue stays full, the ages
of its frames are underestimated by a further 1 ms each second.

A machine that is suspended briefly keeps its connections, but its clock misses that time. Its later frames then all
seem old, and its requests would be dropped for a thousand times as long. The receiver cannot tell that from a queue.
But the suspended node sees frames arrive impossibly early, so it ends the connection, and both sides start afresh.
"""

from math import inf
from typing import Final

CLOCK_DRIFT_RATE: Final = 0.001
"""How fast the baseline rises, in ms per ms. It allows for the drift and the NTP adjustments of both nodes' clocks."""
LOST_MS_MAX: Final = 250.0
"""A clock that has missed less than this only shortens its requests' time limits for a while."""
_CONFIRMATION_INTERVAL_MS: Final = 500.0
_CONFIRMATION_ERROR_MS: Final = 25.0


class FrameAge:
    """Estimates the age of frames on one connection. A new connection starts afresh, as the peer may have restarted."""

    def __init__(self) -> None:
        self._baseline_offset_ms = inf
        self._last_received_ms = 0.0
        self._confirmed_offset_ms = -inf
        """A baseline that a later frame has matched. The first ones may be too high, as starting nodes are busy."""
        self._confirmed_ms = 0.0
        self._compared_ms = -inf
        self.has_lost_time = False
        """True if our own clock has stood still since the connection began."""

    def of(self, sent_ms: float, received_ms: float) -> float:
        """The age of a frame sent at `sent_ms` (the sender's clock) and received at `received_ms` (ours, monotonic)."""
        smallest_ms = self._baseline_offset_ms + (received_ms - self._last_received_ms) * CLOCK_DRIFT_RATE
        difference_ms = received_ms - sent_ms
        if difference_ms < smallest_ms:
            if received_ms - self._compared_ms >= _CONFIRMATION_INTERVAL_MS:
                self._compared_ms = received_ms
                if smallest_ms - difference_ms < _CONFIRMATION_ERROR_MS:
                    self._confirmed_offset_ms = difference_ms
                    self._confirmed_ms = received_ms
            drift_ms = (received_ms - self._confirmed_ms) * CLOCK_DRIFT_RATE
            self.has_lost_time = difference_ms < self._confirmed_offset_ms - drift_ms - LOST_MS_MAX
            smallest_ms = difference_ms
        self._baseline_offset_ms = smallest_ms
        self._last_received_ms = received_ms
        return difference_ms - smallest_ms
