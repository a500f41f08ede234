"""Gives each request its time limit, and remembers what this node's quorums have lately needed.

A quorum's time is that of its slowest necessary copy, so one slow or distant host does not extend any limit. Neither
does one stall or failover: a slow quorum counts only if the one before it was slow too.
"""

from typing import Final

from quorate.base.limits import BYTES_PER_MS_MIN, REQUEST_TIMEOUT_MAX_MS
from quorate.base.node_ports import Ports
from quorate.base.time_limits import default_limit_ms
from quorate.storage.sync_timer import SyncTimer

SLOW_QUORUM_MS: Final = 100.0
"""The usual time limit is ample for a faster quorum."""
_REMEMBERED_FACTOR: Final = 8
"""A slow quorum is remembered for this multiple of its duration."""


class TimeLimits:
    def __init__(self, ports: Ports, sync_timer: SyncTimer) -> None:
        self._ports: Final = ports
        self._sync_timer: Final = sync_timer
        self._last_took_ms = 0.0
        self._last_ended_ms = 0.0
        """The duration and the end of the last slow quorum that did not overlap the one before."""
        self._quorum_ms = 0.0

    def limit_ms(self, asked_ms: int = 0, size_bytes: int = 0, hops: int = 1) -> int:
        """Return the limit that the client has asked for, or else the default."""
        limit_ms = asked_ms or self._ports.options.request_timeout_ms
        if not asked_ms and (self._quorum_ms or self._sync_timer.patience_ms or size_bytes >= BYTES_PER_MS_MIN):
            limit_ms = default_limit_ms(limit_ms, self.quorum_ms(), size_bytes, hops)
        return min(limit_ms, REQUEST_TIMEOUT_MAX_MS)

    def quorum_ms(self) -> float:
        """What a quorum has lately needed, or 0 if it was fast. This node's own syncs show that sooner."""
        if self._quorum_ms and not self._remembers_last(self._ports.clock.monotonic_ms()):
            self._quorum_ms = 0.0
        return max(self._quorum_ms, self._sync_timer.patience_ms / 2)

    def on_slow_quorum(self, took_ms: float) -> None:
        """Note that a write has just reached its quorum, after at least `SLOW_QUORUM_MS`."""
        now_ms = self._ports.clock.monotonic_ms()
        began_ms = now_ms - took_ms
        if began_ms + took_ms / 2 >= self._last_ended_ms:  # Otherwise one delay has held up both writes.
            self._quorum_ms = min(took_ms, self._last_took_ms) if self._remembers_last(began_ms) else 0.0
            self._last_took_ms = took_ms
            self._last_ended_ms = now_ms

    def _remembers_last(self, at_ms: float) -> bool:
        return at_ms < self._last_ended_ms + _REMEMBERED_FACTOR * self._last_took_ms
