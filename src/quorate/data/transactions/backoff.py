"""At feature level 1, which has no turns: decides when a node pauses, so that other nodes can write the same key.

The node that coordinates a key almost always wins the race to write it, and would starve the others. So a node pauses
after each write of a contended key. It cannot see nodes that never succeed. To find them, it also pauses after every
`COURTESY_WRITES` writes, and checks whether the key has changed during the pause.
"""

from __future__ import annotations

from quorate.core import limits
from quorate.core.record import VersionVector


class Backoff:
    """One for each node. Its state affects only fairness, so it may be dropped at any time."""

    def __init__(self) -> None:
        self._contended_ms: dict[bytes, float] = {}
        """Key → when another node last competed for it."""
        self._writes: dict[bytes, int] = {}
        """Key → how often this node has written it since it paused."""
        self._left: dict[bytes, VersionVector] = {}
        """Key → the clock that this node left there when it paused."""

    def on_read(self, key: bytes, clock: VersionVector, now_ms: float) -> None:
        """Note whether another node has written the key during the pause."""
        if self._left.pop(key, clock) != clock:
            self._contended_ms[key] = now_ms

    def on_written(self, key: bytes, clock: VersionVector, refused: bool, now_ms: float) -> bool:
        """Should this node pause before it writes the key again? `refused`: an earlier attempt has lost a race."""
        if len(self._writes) >= limits.COURTESY_KEYS_MAX:
            for known in (self._contended_ms, self._writes, self._left):
                known.clear()
        if refused:
            self._contended_ms[key] = now_ms
        writes = self._writes[key] = self._writes.get(key, 0) + 1
        if (
            now_ms - self._contended_ms.get(key, -limits.COURTESY_MS) >= limits.COURTESY_MS
            and writes < limits.COURTESY_WRITES
        ):
            return False
        self._writes[key] = 0
        self._left[key] = clock
        return True
