"""Computes the backoff between attempts, until a deadline. No IO, no clock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from quorate.base.errors import ConditionNotMet
from quorate.base.limits import (
    ATTEMPT_TIMEOUT_MIN_MS,
    CONTENTION_DELAY_MAX_MS,
    CONTENTION_DELAY_MIN_MS,
    REQUEST_TIMEOUT_DEFAULT_MS,
    RETRY_DELAY_MAX_MS,
    RETRY_DELAY_MIN_MS,
    SEED_TIMEOUT_MIN_MS,
)

UPDATE_ATTEMPTS_SHARE: Final = 0.75
"""The fraction of an update's time limit during which it retries after conflicts. The rest is left for its write."""
CONTENTION_TIMEOUT_MS: Final = 60_000
"""How long an update or a transaction without a time limit of its own keeps retrying while other clients change its
keys.
"""
CONTENDED_REQUEST_MS: Final = 10_000
"""The time limit of each request in a contended update or transaction. Retrying sooner would only add load."""
CONTENDED_PAUSE_MAX_MS: Final = 1_000
_CONTENDED_PAUSE_FACTOR_MAX: Final = 8


class Pauses:
    """The pauses between rounds of attempts, until a deadline: each twice as long as the one before."""

    __slots__ = ("_longest_ms", "_round_count", "_shortest_ms", "deadline_ms")

    def __init__(
        self, deadline_ms: float, shortest_ms: int = RETRY_DELAY_MIN_MS, longest_ms: int = RETRY_DELAY_MAX_MS
    ) -> None:
        self.deadline_ms = deadline_ms
        self._shortest_ms = shortest_ms
        self._longest_ms = longest_ms
        self._round_count = 0

    def next_ms(self, now_ms: float, retry_after_ms: float = 0.0) -> float:
        """Return the pause before the next round, or 0 if no time is left. The last round starts just before the
        deadline.

        `retry_after_ms` is the shortest pause that an overloaded node has requested.
        """
        left_ms = self.deadline_ms - ATTEMPT_TIMEOUT_MIN_MS - now_ms
        if left_ms <= retry_after_ms:
            return 0.0
        self._round_count += 1
        pause_ms = min(self._longest_ms, self._shortest_ms << min(self._round_count, 16))
        # Add jitter, so that calls that failed together do not retry together. The clock's fraction of a millisecond
        # serves as the random number.
        return max(retry_after_ms, min(left_ms, pause_ms * (0.5 + now_ms % 1 / 2)))

    def patience_ms(self, now_ms: float, choices: int) -> float:
        """Return how long to wait for one of `choices` nodes, any of which may never answer. It grows with each
        round."""
        left_ms = max(1.0, self.deadline_ms - now_ms)
        if choices == 1:
            return left_ms
        return min(left_ms / 2, SEED_TIMEOUT_MIN_MS << min(self._round_count, 16))


def contention_pauses(deadline_ms: float) -> Pauses:
    """Return the short pauses for a client that is waiting for others to finish with the same key."""
    return Pauses(deadline_ms, CONTENTION_DELAY_MIN_MS, CONTENTION_DELAY_MAX_MS)


class _ContentionEstimate:
    """Computes the backoff after a conflict from the last attempt's duration, which grows with the number of competing
    clients."""

    def __init__(self, now_ms: float) -> None:
        self._began_ms = now_ms
        self._conflict_count = 0

    def pause_ms(self, now_ms: float, least_ms: float) -> float:
        longest_ms = (now_ms - self._began_ms) * min(self._conflict_count, _CONTENDED_PAUSE_FACTOR_MAX)
        pause_ms = max(least_ms, min(longest_ms, CONTENDED_PAUSE_MAX_MS) * (now_ms % 1))
        self._conflict_count += 1
        self._began_ms = now_ms + pause_ms
        return pause_ms


class UpdateTime:
    """The time limit and backoff of one `update`.

    Unless the caller has set a limit, the timer restarts each time that another client's write to the key succeeds.
    """

    def __init__(self, now_ms: float, total_ms: float, renews: bool) -> None:
        self.renews = renews
        """True if the time limit is extended while other clients keep changing the key."""
        self._time_limit_ms = total_ms
        self._began_ms = now_ms
        self._renews_until_ms = now_ms + CONTENTION_TIMEOUT_MS if renews else now_ms
        self._pauses = contention_pauses(now_ms + total_ms * UPDATE_ATTEMPTS_SHARE)
        self._contention = _ContentionEstimate(now_ms)
        self._is_contended = False
        self._context: str | None = None
        """The key's context at the last conflict, or None if there has been no conflict."""

    @contextmanager
    def on_key(self, name: bytes) -> Iterator[None]:
        """Track, while the update runs, whether another update in this process uses the same key."""
        first = _running_updates.setdefault(name, self)
        if first is not self:
            self._is_contended = first._is_contended = True
        try:
            yield
        finally:
            if _running_updates.get(name) is self:
                del _running_updates[name]

    def failed_from_contention(self, now_ms: float) -> bool:
        """Return True if competing updates may have caused a timeout. The update then gets more time, but only once."""
        if not self._is_contended or self._context is not None or now_ms >= self._renews_until_ms:
            return False
        self._context = ""
        return True

    def left_ms(self, now_ms: float) -> float | None:
        """Return the time limit for the update's next request, or None for the client's default."""
        if self.renews and self._context is None and self._time_limit_ms == REQUEST_TIMEOUT_DEFAULT_MS:
            return None
        if self._context is not None and now_ms < self._renews_until_ms:
            return max(self._time_limit_ms, CONTENDED_REQUEST_MS)
        return min(self._time_limit_ms, max(ATTEMPT_TIMEOUT_MIN_MS, self._began_ms + self._time_limit_ms - now_ms))

    def extend_deadline(self, waited_ms: float) -> None:
        """Extend the deadline by `waited_ms`, the time that a request has spent in the client's own queue."""
        self._began_ms += waited_ms

    def restart(self, now_ms: float) -> None:
        """Restart the time limit, so that the write still has time after a read that has timed out."""
        self._began_ms = now_ms

    def pause_ms(self, now_ms: float, context: str) -> float:
        """Return the pause after a conflict in which the key had `context`, or 0 to give up."""
        if context == self._context or now_ms >= self._renews_until_ms:
            return self._pauses.next_ms(now_ms)
        self._context, self._began_ms = context, now_ms
        self._pauses.deadline_ms = now_ms + self._time_limit_ms * UPDATE_ATTEMPTS_SHARE
        return self._contention.pause_ms(now_ms, self._pauses.next_ms(now_ms) or CONTENTION_DELAY_MIN_MS)


_running_updates: Final[dict[bytes, UpdateTime]] = {}
"""Maps each key to an update of it that runs in this process. It only affects time limits, so it needs no lock."""


class TransactionTime:
    """The time limit and backoff of one transaction, including its repeats after conflicts."""

    def __init__(self, now_ms: float, timeout_ms: float | None) -> None:
        self._deadline_ms = None if timeout_ms is None else now_ms + timeout_ms
        runs_ms = CONTENTION_TIMEOUT_MS if timeout_ms is None else timeout_ms * UPDATE_ATTEMPTS_SHARE
        self._pauses = contention_pauses(now_ms + runs_ms)
        self._contention = _ContentionEstimate(now_ms)
        self._conflict_count = 0

    def request_ms(self, now_ms: float) -> float:
        """Return the time limit for the transaction's next request."""
        if self._deadline_ms is None:
            return CONTENDED_REQUEST_MS
        return max(ATTEMPT_TIMEOUT_MIN_MS, self._deadline_ms - now_ms)

    def pause_ms(self, now_ms: float, writes: bool) -> float:
        """How long to wait after a conflict. Raises `ConditionNotMet` if no time is left for another run.

        A transaction that writes skips the pause after every second conflict. It is most likely to succeed then,
        because the values that the failed commit returned are still fresh.
        """
        self._conflict_count += 1
        pause_ms = self._pauses.next_ms(now_ms)
        if not pause_ms:
            raise ConditionNotMet(
                "the transaction was not done: its keys changed before each commit. Repeat it, or allow more time with "
                "timeout_ms. Check that its function writes them only through tx.bucket(name)"
            )
        if not writes or self._conflict_count % 2:
            return 0.0
        return min(self._contention.pause_ms(now_ms, pause_ms), self._pauses.deadline_ms - now_ms)
