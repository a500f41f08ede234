"""Decides how many requests one command on many keys has in flight.

A small window wastes round trips if hosts are far apart or syncs are slow. A large one makes other clients wait, and
its own requests time out, if a processor, disk or link is the bottleneck. So the window begins small. After each
*round*, in which as many requests end as the window holds, it takes the size whose work fills the time spent waiting.
"""

from typing import Final

from quorate.base.admission.pressure import Pressure
from quorate.base.limits import FAN_OUT_BYTES_MAX, FAN_OUT_REQUESTS_MAX, FAN_OUT_WIDE_REQUESTS_MAX
from quorate.base.ports import Clock

_ROUND_MS_MIN: Final = 1.0
"""A quicker round has hardly waited, so a wider one would gain nothing."""
_WORK_MS_MIN: Final = 10.0
"""A round may hold this much work even if it waits for nothing."""
_WAITING_MS_MAX: Final = 300.0
"""A round holds no more work than this, so that its last request ends well within its time limit."""


def next_size(count: int, size_bytes: int, elapsed_ms: float, waiting_ms: float, room: int) -> int:
    """Return the window after a round of `count` requests. An idle cluster would need `waiting_ms` for one request, and
    the node has `room` for so many further ones."""
    waiting_ms = min(waiting_ms, _WAITING_MS_MAX)
    size = min(FAN_OUT_WIDE_REQUESTS_MAX, room, count * FAN_OUT_BYTES_MAX // max(1, size_bytes))
    if elapsed_ms > waiting_ms:
        size = min(size, int(count * max(_WORK_MS_MIN, waiting_ms) / (elapsed_ms - waiting_ms)))
    return max(FAN_OUT_REQUESTS_MAX, size)


class FanOutWindow:
    def __init__(self, clock: Clock, pressure: Pressure) -> None:
        self._clock = clock
        self._pressure = pressure
        self.size = FAN_OUT_REQUESTS_MAX
        self._began_ms = clock.monotonic_ms()
        self._ended_count = 0
        self._size_bytes = 0

    def add_bytes(self, size_bytes: int) -> None:
        """Count a value that is about to be sent, or has arrived."""
        self._size_bytes += size_bytes
        if self._size_bytes > FAN_OUT_BYTES_MAX:
            self.size = FAN_OUT_REQUESTS_MAX

    def on_ended(self, count: int) -> None:
        self._ended_count += count
        if self._ended_count < self.size:
            return
        now_ms, pressure = self._clock.monotonic_ms(), self._pressure
        if (elapsed_ms := now_ms - self._began_ms) >= _ROUND_MS_MIN:
            waiting_ms = pressure.idle_request_ms()
            self.size = next_size(self._ended_count, self._size_bytes, elapsed_ms, waiting_ms, pressure.room())
        self._began_ms = now_ms
        self._ended_count = self._size_bytes = 0
