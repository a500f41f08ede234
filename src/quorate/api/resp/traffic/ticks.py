"""Measures how long a client has waited before it hung up, which tells a timeout from `nc`.

A clock cannot do that. If the node is descheduled between reading `nc`'s commands and the end of its input, `nc` seems
to have waited. But the event loop polls the sockets between any two ticks of a timer.
"""

from __future__ import annotations

from typing import Final

from quorate.base.ports import Scheduler

_TICK_MS: Final = 25
_WAIT_TICKS: Final = 3


class Ticks:
    """One timer for all connections. It stops soon after the last `mark`."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._count = 0
        self._stops_at = 0

    def mark(self) -> int:
        if self._count == self._stops_at:
            self._scheduler.call_later(_TICK_MS, self._tick)
        self._stops_at = self._count + _WAIT_TICKS
        return self._count

    def has_waited_since(self, mark: int) -> bool:
        return self._count >= mark + _WAIT_TICKS

    def _tick(self) -> None:
        self._count += 1
        if self._count < self._stops_at:
            self._scheduler.call_later(_TICK_MS, self._tick)
