"""Learns from the clients that give up whether a node has a *peak*, and how long its clients wait.

Most clients state no deadline. Their timeouts only show when they close their connections.
"""

from typing import Final

from quorate.base.limits import COMMAND_WAIT_MS_MAX

_DECAY_PER_TICK: Final = 0.8
_RECENT_MIN: Final = 3.0
_FRACTION_MIN: Final = 0.02
"""A peak begins when this fraction of the clients give up. One client with a short timeout must not begin it."""
_PEAK_LINGERS_MS: Final = 2_000.0
_PATIENCE_MS_MAX: Final = 0.6 * COMMAND_WAIT_MS_MAX
"""A client must be able to outwait the others, and still start before it is refused."""
_PATIENCE_DECAY_PER_TICK: Final = 0.99
_TYPICAL_WEIGHT: Final = 0.05


class Departures:
    """The clients that have given up on one node."""

    def __init__(self) -> None:
        self.total = 0
        self.patience_ms = 0.0
        """The longest wait after which a client has recently given up."""
        self.typical_wait_ms = 0.0
        self._recent = 0.0
        self._recent_turns = 0.0
        self._peak_ends_ms = 0.0

    def add(self, waited_ms: float) -> None:
        waited_ms = min(waited_ms, _PATIENCE_MS_MAX)
        self.total += 1
        self._recent += 1.0
        weight = _TYPICAL_WEIGHT if self.patience_ms else 1.0
        self.typical_wait_ms += weight * (waited_ms - self.typical_wait_ms)
        self.patience_ms = max(self.patience_ms, waited_ms)

    def tick(self, now_ms: float, turns: int) -> bool:
        """Return True during a peak. `turns` is the number of clients that were served since the last tick."""
        self._recent_turns += turns
        if self._recent >= max(_RECENT_MIN, _FRACTION_MIN * self._recent_turns):
            self._peak_ends_ms = now_ms + _PEAK_LINGERS_MS + self.patience_ms
        self._recent *= _DECAY_PER_TICK
        self._recent_turns *= _DECAY_PER_TICK
        self.patience_ms *= _PATIENCE_DECAY_PER_TICK
        return now_ms < self._peak_ends_ms

    def forget(self) -> None:
        """Start afresh, because the node is no longer busy."""
        self.patience_ms = self.typical_wait_ms = 0.0
        self._recent = self._recent_turns = 0.0
