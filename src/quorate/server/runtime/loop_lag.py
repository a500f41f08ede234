"""Measures the lag of the event loop, which delays every request of this process."""

from __future__ import annotations

import asyncio

from quorate.base.measures import LatencyHistogram

INTERVAL_S = 0.1


class LoopLag:
    """Sets a timer ten times a second, and records how late the event loop runs it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.histogram = LatencyHistogram()
        self._loop = loop
        self._due_s = loop.time() + INTERVAL_S
        self._timer = loop.call_at(self._due_s, self._tick)

    def stop(self) -> None:
        self._timer.cancel()

    def _tick(self) -> None:
        now_s = self._loop.time()
        self.histogram.record(max(0.0, (now_s - self._due_s) * 1000))
        self._due_s = now_s + INTERVAL_S
        self._timer = self._loop.call_at(self._due_s, self._tick)
