"""Pauses between attempts, until a deadline. No IO, no clock."""

from __future__ import annotations

from typing import Final

from quorate.core.limits import (
    ATTEMPT_TIMEOUT_MIN_MS,
    CONTENTION_DELAY_MAX_MS,
    CONTENTION_DELAY_MIN_MS,
    RETRY_DELAY_MAX_MS,
    RETRY_DELAY_MIN_MS,
    SEED_TIMEOUT_MIN_MS,
)

UPDATE_ATTEMPTS_SHARE: Final = 0.75
"""An update that others were faster with begins again within this part of its time. Later, its write might not be
answered in time, and its outcome would be unknown."""


class Pauses:
    """The pauses between rounds of attempts, until a deadline: each twice as long as the one before."""

    __slots__ = ("_longest_ms", "_rounds", "_shortest_ms", "deadline_ms")

    def __init__(
        self, deadline_ms: float, shortest_ms: int = RETRY_DELAY_MIN_MS, longest_ms: int = RETRY_DELAY_MAX_MS
    ) -> None:
        self.deadline_ms = deadline_ms
        self._shortest_ms = shortest_ms
        self._longest_ms = longest_ms
        self._rounds = 0

    def next_ms(self, now_ms: float, retry_after_ms: float = 0.0) -> float:
        """How long to wait before the next round, the last of which begins just before the deadline; 0: that was it.

        `retry_after_ms`: a node has asked for a pause of at least this length.
        """
        left_ms = self.deadline_ms - ATTEMPT_TIMEOUT_MIN_MS - now_ms
        if left_ms <= retry_after_ms:
            return 0.0
        self._rounds += 1
        pause_ms = min(self._longest_ms, self._shortest_ms << min(self._rounds, 16))
        # Jitter, so that calls that failed together do not retry together. Fractions of a millisecond are random.
        return max(retry_after_ms, min(left_ms, pause_ms * (0.5 + now_ms % 1 / 2)))

    def patience_ms(self, now_ms: float, choices: int) -> float:
        """How long to wait for one of `choices` that may never answer; longer in each round."""
        left_ms = max(1.0, self.deadline_ms - now_ms)
        if choices == 1:
            return left_ms
        return min(left_ms / 2, SEED_TIMEOUT_MIN_MS << min(self._rounds, 16))


def contention_pauses(deadline_ms: float) -> Pauses:
    """Of a client that waits for others, which use the same key only for moments."""
    return Pauses(deadline_ms, CONTENTION_DELAY_MIN_MS, CONTENTION_DELAY_MAX_MS)
