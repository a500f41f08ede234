"""Keeps a port's backlog so short that the clients in it are accepted before they give up.

The kernel passes on connections oldest first. Say 1,000 wait, the node accepts 500 a second, and clients give up after
a second: the node then gets only clients that have left. With a backlog of 100, it gets them after 0.2 s. The kernel
ignores the others, who try again by themselves.
"""

from collections.abc import Callable
from math import ceil
from typing import Final

from quorate.base.ports import Cancellable

REVIEW_MS: Final = 100.0
LENGTH_MIN: Final = 4
_GROWTH_FACTOR: Final = 1.5


class Backlog:
    """Calls `resize` with each new length, which is at most `length_max`."""

    def __init__(
        self,
        length_max: int,
        resize: Callable[[int], None],
        call_later: Callable[[float, Callable[[], None]], Cancellable],
    ) -> None:
        self._length_max = length_max
        self._resize = resize
        self._call_later = call_later
        self.length_min = LENGTH_MIN
        self.length = length_max
        self._timer: Cancellable | None = None

    def on_late_client(self, lateness: float) -> None:
        """Shorten the backlog, in which a client has waited `lateness` times as long as it should."""
        self._set(max(self.length_min, int(self.length / lateness)), 2 * REVIEW_MS)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _grow(self) -> None:
        self._set(ceil(self.length * _GROWTH_FACTOR), REVIEW_MS)

    def _set(self, length: int, lasts_ms: float) -> None:
        self.close()
        self.length = min(length, self._length_max)
        self._resize(self.length)
        if self.length < self._length_max:
            self._timer = self._call_later(lasts_ms, self._grow)
