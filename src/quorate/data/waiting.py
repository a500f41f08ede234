"""The clients of this node that wait for a key to change, in the order of their arrival.

Clients that wait for the same thing form a line. Only the first tries to take something: if it finds nothing, so would
the others. A line has one watch (`node.consensus.watches`), so an idle line costs one read a second, whatever its
length.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Final, Protocol

from quorate.base.limits import WATCH_RENEWAL_MS
from quorate.base.ports import Scheduler
from quorate.data.keys import Key
from quorate.dynamo.versions.record_types import Context
from quorate.node.store import KeyStore
from quorate.node.transactions.protocol import Watch

POLL_MS: Final = 100
_UNDECIDED_MS: Final = 20
"""The pause after a wake that has shown no new version. The replica may hold a write that is not decided."""
_TIMER_STEP_MS: Final = 10_000


class Timer:
    """Calls back once, unless it is cancelled. It waits in steps, so a cancelled long wait frees its memory soon."""

    def __init__(self, scheduler: Scheduler, delay_ms: float, callback: Callable[[], None]) -> None:
        self._scheduler = scheduler
        self._left_ms = delay_ms
        self._callback: Callable[[], None] | None = callback
        self._step()

    def cancel(self) -> None:
        self._callback = None

    def _step(self) -> None:
        step_ms = min(self._left_ms, _TIMER_STEP_MS)
        self._left_ms -= step_ms
        self._scheduler.call_later(step_ms, self._on_time)

    def _on_time(self) -> None:
        if self._callback is not None:
            self._step() if self._left_ms else self._callback()


class Waiter(Protocol):
    since_ms: int
    """The Unix time of its arrival. 0: it takes nothing away from others, so it needs no turn among the nodes."""

    def take_turn(self, line: Line) -> None:
        """Try to take something from `line.key`, and then call one of the line's `on_…` methods."""


class Lines:
    """All lines of one node."""

    def __init__(self, store: KeyStore, scheduler: Scheduler) -> None:
        self.store = store
        self.scheduler = scheduler
        self.open: dict[tuple[Key, Hashable], Line] = {}

    def join(self, waiter: Waiter, key: Key, wanted: Hashable, seen: Context) -> Line:
        """`wanted` is equal for waiters that the same change satisfies. `seen`: a version that had nothing for it."""
        line = self.open.get((key, wanted))
        if line is None:
            line = self.open[key, wanted] = Line(self, key, wanted, seen)
        line.add(waiter)
        return line


class Line:
    """It exists while it has waiters, or one of them has its turn."""

    def __init__(self, lines: Lines, key: Key, wanted: Hashable, seen: Context) -> None:
        self.key = key
        self._lines = lines
        self._wanted = wanted
        self._seen = seen
        self._waiters: dict[Waiter, None] = {}
        self._watch: Watch | None = None
        self._timer: Timer | None = None
        self._in_turn = False
        self._woken = False
        """The watch has begun this turn, and not the timer."""

    def add(self, waiter: Waiter) -> None:
        first = next(iter(self._waiters), None)
        last = next(reversed(self._waiters), None)
        self._waiters[waiter] = None
        if last is not None and waiter.since_ms < last.since_ms:  # Its first attempt took longer.
            self._waiters = dict.fromkeys(sorted(self._waiters, key=lambda one: one.since_ms))
        if next(iter(self._waiters)) is not first and not self._in_turn:
            self._wait()

    def remove(self, waiter: Waiter) -> None:
        was_first = next(iter(self._waiters), None) is waiter
        self._waiters.pop(waiter, None)
        if was_first and not self._in_turn:
            self._wait()

    def on_nothing(self, seen: Context) -> None:
        """This version of the key has nothing for the waiter."""
        is_undecided = self._woken and seen.clock == self._seen.clock
        self._seen, self._in_turn = seen, False
        if is_undecided and self._waiters:
            self._set_timer(_UNDECIDED_MS)
        else:
            self._wait()

    def on_left(self) -> None:
        """The waiter has left the line. There may be something for the next."""
        self._in_turn = False
        self._wait()

    def on_failed(self) -> None:
        """The key could not be read or written."""
        self._in_turn = False
        if self._waiters:
            self._set_timer(POLL_MS)
        else:
            self._wait()

    def _wait(self) -> None:
        if not self._waiters:
            self._close()
            return
        if self._watch is None:
            self._watch = self._lines.store.transactions().watch(self.key, lambda: self._begin_turn(woken=True))
        self._watch.wait(self._seen, next(iter(self._waiters)).since_ms)
        if self._timer is None:  # A running timer stays, or clients with short timeouts would put it off for ever.
            self._set_timer(WATCH_RENEWAL_MS)

    def _begin_turn(self, woken: bool = False) -> None:
        if self._waiters and not self._in_turn:
            self._cancel_timer()
            self._in_turn, self._woken = True, woken
            next(iter(self._waiters)).take_turn(self)

    def _set_timer(self, delay_ms: int) -> None:
        if self._timer is None:
            self._timer = Timer(self._lines.scheduler, delay_ms, self._begin_turn)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _close(self) -> None:
        self._cancel_timer()
        if self._watch is not None:
            self._watch.close()
        del self._lines.open[self.key, self._wanted]
