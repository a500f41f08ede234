"""Limits the share of a node's time that bootstrap and restore take.

While the node serves clients, each step of a transfer is followed by a proportional rest. Steps are short, so a request
waits for at most one. The controller in `background` would not do: any transfer raises p99 enough to hold it at its
floor.
"""

from __future__ import annotations

from typing import Final

from quorate.base.limits import KIB

BYTES_PER_MS: Final = 512 * KIB
"""Estimates the cost of encrypting and sending a block, which happens outside of its step."""
STEP_COUNTED_MAX_MS: Final = 10.0
"""A step that seems longer was interrupted, or has moved one very large record."""
REST_MIN_MS: Final = 1.0
"""Timers are no finer than this, so shorter rests are added up."""
DISK_REST_MS: Final = 20.0


class TransferShare:
    """Tracks how much rest one node owes its clients."""

    def __init__(self) -> None:
        self.has_clients = False
        self.disk_is_behind = False
        """True if the engine would soon refuse clients' writes."""
        self._due_ms = float("-inf")

    def on_step(self, began_ms: float, ended_ms: float, size_bytes: int, percent: int) -> None:
        """A step has run, and has sent or received `size_bytes`. Transfers may take `percent` of the time."""
        cost_ms = min(STEP_COUNTED_MAX_MS, ended_ms - began_ms + size_bytes / BYTES_PER_MS)
        if self.has_clients and percent < 100:
            self._due_ms = max(self._due_ms, began_ms - REST_MIN_MS) + cost_ms * 100 / percent
        if self.disk_is_behind:
            self._due_ms = max(self._due_ms, ended_ms + DISK_REST_MS)

    def rest_ms(self, now_ms: float) -> float:
        """The time until the next step may run."""
        rest_ms = self._due_ms - now_ms
        return rest_ms if rest_ms >= REST_MIN_MS else 0.0
