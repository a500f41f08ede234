"""Decides how long a change feed lists deleted keys, and so which cursors it can serve.

A cursor that is at most `grace` behind is always valid. But the first copy of a large bucket takes longer, and deletes
are listed after the keys that it has yet to read. So a feed keeps the deletes that its recent readers still need.

With a `grace` of one minute, a reader starts at 12:00, and gets key A. A is deleted at 12:01, and its entry would go at
12:03. It stays while the reader keeps asking. If the reader pauses until the entry has gone, its cursor is refused.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.ports import Clock

READER_LAG_MS_MAX: Final = 86_400_000
"""A reader that never catches up keeps entries for at most this much longer."""
_RECONNECT_MS: Final = 60_000


class FeedRetention:
    """One feed's recent readers. A reader's *time* is its `Cursor.complete_ms`."""

    def __init__(self, clock: Clock, grace_ms: Callable[[], int], complete_since_ms: int) -> None:
        self._clock = clock
        self._grace_ms = grace_ms
        self.complete_since_ms = complete_since_ms
        """The feed lists every delete that a reader of this time, or a later one, needs."""
        self._readers = {clock.monotonic_ms() + min(grace_ms(), _RECONNECT_MS): complete_since_ms}
        """The earliest time of any reader, by the monotonic time until which it counts. A node that starts does not
        know its readers yet."""

    def admit(self, reader_ms: int) -> bool:
        """If the feed still has all deletes for this reader, keep them for one or two `grace`, and return True."""
        if reader_ms < self.complete_since_ms:
            return False
        self._forget_idle_readers()
        grace_ms = max(1, self._grace_ms())
        until_ms = (self._clock.monotonic_ms() // grace_ms + 2) * grace_ms
        self._readers[until_ms] = min(reader_ms, self._readers.get(until_ms, reader_ms))
        return True

    def release(self, listed_ms: int) -> bool:
        """If no reader needs a delete that was listed at this time, count it as forgotten, and return True."""
        self._forget_idle_readers()
        now_ms = self._clock.wall_ms()
        needed_until_ms = listed_ms + self._grace_ms()
        if needed_until_ms > max(min([now_ms, *self._readers.values()]), now_ms - READER_LAG_MS_MAX):
            return False
        self.forget_before(needed_until_ms)
        return True

    def forget_before(self, time_ms: int) -> None:
        self.complete_since_ms = max(self.complete_since_ms, time_ms)

    def _forget_idle_readers(self) -> None:
        now_ms = self._clock.monotonic_ms()
        self._readers = {until_ms: time_ms for until_ms, time_ms in self._readers.items() if until_ms > now_ms}
