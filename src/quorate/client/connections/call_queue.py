"""The queue of calls that an asynchronous client cannot send yet, because too many are in flight.

A program may start ten thousand calls at once, and their waiting time then reveals nothing about the cluster. So a
call's time limit starts when it leaves the queue. A queued call fails only if the queue has not moved for its whole
time limit, or after `CALL_WAITING_MAX_MS`. The queue has no timers: the sweep in `streams` calls `give_up`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from math import inf
from typing import Final

from quorate.base.limits import CALL_WAITING_MAX_MS, CALLS_WAITING_MAX

CLOSED: Final = "the client was closed"
FULL: Final = f"{CALLS_WAITING_MAX} other calls of this client are waiting already"


class Waiting:
    """A queued call. Its future resolves to "" when the call may proceed, or to the reason why it has failed."""

    __slots__ = ("admission", "patience_ms", "since_ms", "until_ms")

    def __init__(self, admission: asyncio.Future[str], since_ms: float, patience_ms: float, until_ms: float) -> None:
        self.admission = admission
        self.since_ms = since_ms
        self.patience_ms = patience_ms
        self.until_ms = until_ms

    def gives_up_ms(self, moved_ms: float) -> float:
        """Return the time at which this call times out, if the queue last moved at `moved_ms`."""
        return min(self.until_ms, max(self.since_ms, moved_ms) + self.patience_ms)


class CallQueue:
    """A FIFO queue of calls, except that retries go first, because their time limit is already running."""

    def __init__(self) -> None:
        self.calls: deque[Waiting] = deque()
        self.moved_ms = 0.0
        """When the queue last moved: a call was admitted, or the event loop was too busy to admit one."""
        self._look_at_ms = inf
        """No queued call times out before this time, so `give_up` can skip its search until then."""

    def join(self, admission: asyncio.Future[str], now_ms: float, patience_ms: float, retry: bool) -> None:
        """Add a call at the end of the queue, or at the front if it is a `retry`, which waits at most `patience_ms`."""
        if len(self.calls) >= CALLS_WAITING_MAX:
            admission.set_result(FULL)
            return
        waiting = Waiting(admission, now_ms, patience_ms, now_ms + (patience_ms if retry else CALL_WAITING_MAX_MS))
        if retry:
            self.calls.appendleft(waiting)
        else:
            self.calls.append(waiting)
        self._look_at_ms = min(self._look_at_ms, waiting.gives_up_ms(self.moved_ms))

    def let_in(self, room: int, now_ms: float) -> None:
        """Admit up to `room` calls from the front of the queue."""
        while room > 0 and self.calls:
            admission = self.calls.popleft().admission
            if not admission.done():
                admission.set_result("")
                self.moved_ms = now_ms
                room -= 1

    def give_up(self, now_ms: float) -> None:
        """Fail the calls that have waited too long."""
        if now_ms < self._look_at_ms:
            return
        left: deque[Waiting] = deque()
        self._look_at_ms = inf
        for waiting in self.calls:
            gives_up_ms = waiting.gives_up_ms(self.moved_ms)
            if waiting.admission.done():
                continue  # The caller has cancelled this call.
            if gives_up_ms > now_ms:
                left.append(waiting)
                self._look_at_ms = min(self._look_at_ms, gives_up_ms)
            else:
                waited_ms = now_ms - waiting.since_ms
                waiting.admission.set_result(f"for {waited_ms:.0f} ms the client had no room for another call")
        self.calls = left

    def close(self) -> None:
        """Fail all queued calls, because the client is being closed."""
        while self.calls:
            admission = self.calls.popleft().admission
            if not admission.done():
                admission.set_result(CLOSED)
