"""Shares the event loop between peers' background requests and all other work.

Dozens of such requests can arrive in one frame. Handling them all in one iteration would delay every client.
"""

from collections import deque
from typing import Any, Final

from quorate.base.node_ports import Ports
from quorate.net.dispatch import Handler

WAITING_MAX: Final = 1_024
"""The most messages that may wait in the queue."""
SLICE_MAX_MS: Final = 50.0


class FairShare:
    """Handles queued messages in order, in time slices that alternate with the node's other work.

    A slice handles at least one message, and may last as long as the other work took since the previous slice. On a
    busy node, the queue therefore gets about half of the time.
    """

    def __init__(self, ports: Ports) -> None:
        self._ports = ports
        self._waiting: deque[tuple[Handler, int, Any, float]] = deque()
        """The queue of (handler, sender, message, time of sending by this node's monotonic clock)."""
        self._yielded_ms: float | None = None
        """When the last slice ended. None while no slice is scheduled."""

    def add(self, handler: Handler, member: int, message: Any, age_ms: float) -> None:
        """Queue a message. If `WAITING_MAX` are already waiting, drop it; its sender's request then times out."""
        if len(self._waiting) >= WAITING_MAX:
            self._ports.count("expired_requests_dropped")
            return
        self._waiting.append((handler, member, message, self._ports.clock.monotonic_ms() - age_ms))
        if self._yielded_ms is None:
            self._schedule_slice()

    def _schedule_slice(self) -> None:
        self._yielded_ms = self._ports.clock.monotonic_ms()
        self._ports.scheduler.call_soon(self._run_slice)

    def _run_slice(self) -> None:
        assert self._yielded_ms is not None
        if self._ports.tasks.stopped:
            return  # The node has stopped, so the handlers could find the store closed.
        now_ms = self._ports.clock.monotonic_ms()
        ends_ms = now_ms + min(SLICE_MAX_MS, now_ms - self._yielded_ms)
        try:
            while self._waiting:
                handler, member, message, sent_ms = self._waiting.popleft()
                handler(member, message, now_ms - sent_ms)
                now_ms = self._ports.clock.monotonic_ms()
                if now_ms >= ends_ms:
                    break
        finally:
            self._yielded_ms = None
            if self._waiting:
                self._schedule_slice()
