"""Shares the event loop between peers' background requests and everything else.

Dozens of such requests can arrive in one frame. Answered in one turn, they would hold up every client for as long.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from quorate.base.node_ports import Ports
from quorate.net.dispatch import Handler

WAITING_MAX: Final = 1_024
SLICE_MAX_MS: Final = 50.0


class FairShare:
    """Handles messages in order. Each turn handles one, and more for as long as the rest of the last turn took.

    So on a busy node they get about half of the time, and clients cannot outrun them.
    """

    def __init__(self, ports: Ports) -> None:
        self._ports = ports
        self._waiting: deque[tuple[Handler, int, Any, float]] = deque()
        """(handler, sender, message, when it was sent by this node's monotonic clock)"""
        self._yielded_ms: float | None = None
        """When the loop was left to other work; None while no slice is scheduled."""

    def add(self, handler: Handler, member: int, message: Any, age_ms: float) -> None:
        """Beyond `WAITING_MAX`, the message is dropped, and its sender's request times out."""
        if len(self._waiting) >= WAITING_MAX:
            self._ports.count("expired_requests_dropped")
            return
        self._waiting.append((handler, member, message, self._ports.clock.monotonic_ms() - age_ms))
        if self._yielded_ms is None:
            self._yield()

    def clear(self) -> None:
        self._waiting.clear()

    def _yield(self) -> None:
        self._yielded_ms = self._ports.clock.monotonic_ms()
        self._ports.scheduler.call_soon(self._slice)

    def _slice(self) -> None:
        assert self._yielded_ms is not None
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
                self._yield()
