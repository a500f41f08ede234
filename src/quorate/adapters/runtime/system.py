"""Implements the clock, randomness and scheduler ports with the operating system and the asyncio event loop.

`LoopScheduler` keeps its own heap of timers and uses one timer of the event loop. asyncio runs timers with equal
deadlines in no fixed order, and libuv fires a timer early if it was set late in a long iteration.

Invariants:
- No callback runs before its deadline. Callbacks with equal deadlines run in the order of their creation.
- A callback that is scheduled during a wake-up waits for the next one, so a timer cannot monopolise the loop. The
  exception is `call_last`, whose callbacks get one extra pass.
- A callback that raises does not prevent the others from running.
- Cancelled timers take up at most about half of the heap.
- No callback runs after `close`, so a stopped node's timers never reach its closed store.
"""

import asyncio
import random
import secrets
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from time import monotonic, time
from typing import Final

_TIMER_RESOLUTION_S: Final = 0.001
_CANCELLED_MIN_TO_SWEEP: Final = 64
_time: Final = time
_monotonic: Final = monotonic
"""Compiled code reads `Final` aliases directly, instead of looking up the module's attribute for each call."""


class SystemClock:
    """Implements the `Clock` port with the operating system's clocks."""

    def wall_ms(self) -> int:
        return int(_time() * 1000.0)

    def monotonic_ms(self) -> float:
        return _monotonic() * 1000.0


class SystemRng:
    """Implements the `Rng` port. Numbers come from a fast generator, and tokens from the operating system."""

    def __init__(self) -> None:
        self._generator = random.Random(secrets.randbits(256))
        self.random = self._generator.random

    def below(self, bound: int) -> int:
        return self._generator.randrange(bound)

    def token_bytes(self, size: int) -> bytes:
        return secrets.token_bytes(size)


class _Timer:
    """A scheduled callback in the scheduler's heap, ordered by deadline and then by creation."""

    __slots__ = ("_scheduler", "callback", "deadline", "order")

    def __init__(self, scheduler: LoopScheduler, deadline: float, order: int, callback: Callable[[], None]) -> None:
        self._scheduler = scheduler
        self.deadline = deadline
        self.order = order
        self.callback: Callable[[], None] | None = callback

    def __lt__(self, other: _Timer) -> bool:
        return self.deadline < other.deadline or (self.deadline == other.deadline and self.order < other.order)

    def cancel(self) -> None:
        """Cancel the timer. This does nothing if it has already run or been cancelled."""
        if self.callback is not None:
            self.callback = None
            self._scheduler.count_cancelled()


class LoopScheduler:
    """Implements the `Scheduler` port on an asyncio event loop. Use it only on the loop's thread, except `deliver`."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._soon_callbacks: list[Callable[[], None]] = []
        """The callbacks to run in the next iteration of the event loop."""
        self._last_callbacks: list[Callable[[], None]] = []
        """The callbacks to run after all of `_soon_callbacks`. They flush output, so that it is sent in the iteration
        that produced it."""
        self._is_scheduled = self._flushes_next = False
        """Whether `_run_soon` is already scheduled, and whether `_last_callbacks` will run right after the current
        callbacks."""
        self._timers: list[_Timer] = []
        self._cancelled_count = 0
        self._timers_created = 0
        self._wake_up_timer: asyncio.TimerHandle | None = None
        self._wake_up_at = 0.0
        self._closed = False

    def close(self) -> None:
        """Drop all scheduled callbacks, and ignore future ones. Safe to call twice."""
        self._closed = True
        for timer in self._timers:
            timer.callback = None
        self._soon_callbacks, self._last_callbacks, self._timers, self._cancelled_count = [], [], [], 0
        if self._wake_up_timer is not None:
            self._wake_up_timer.cancel()
            self._wake_up_timer = None

    def deliver(self, callback: Callable[[], None]) -> None:
        """Run `callback` on the loop's thread; may be called from any thread. Raises `RuntimeError` if the loop is
        closed."""
        self._loop.call_soon_threadsafe(self._run_delivered, callback)

    def _run_delivered(self, callback: Callable[[], None]) -> None:
        self._run_and_flush([callback])

    def call_soon(self, callback: Callable[[], None]) -> None:
        if self._closed:
            return
        self._schedule_soon()
        self._soon_callbacks.append(callback)

    def call_last(self, callback: Callable[[], None]) -> None:
        if self._closed:
            return
        if not self._flushes_next:
            self._schedule_soon()
        self._last_callbacks.append(callback)

    def _schedule_soon(self) -> None:
        # All callbacks of an iteration share one asyncio handle, because a handle costs as much as a typical callback.
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._run_soon)

    def _run_soon(self) -> None:
        soon, self._soon_callbacks, self._is_scheduled = self._soon_callbacks, [], False
        self._run_and_flush(soon)

    def _run_and_flush(self, callbacks: list[Callable[[], None]]) -> None:
        self._flushes_next = True
        try:
            self._run_all(callbacks)
        finally:
            self._flushes_next = False
        last, self._last_callbacks = self._last_callbacks, []
        self._run_all(last)

    def _run_all(self, callbacks: list[Callable[[], None]]) -> None:
        for callback in callbacks:
            if self._closed:
                return
            try:
                callback()
            except Exception as error:
                self._report_callback_error(callback, error)

    def call_later(self, delay_ms: float, callback: Callable[[], None]) -> _Timer:
        deadline = monotonic() + max(delay_ms, 0.0) / 1000.0
        timer = _Timer(self, deadline, self._timers_created, callback)
        self._timers_created += 1
        if self._closed:
            timer.callback = None
            return timer
        heappush(self._timers, timer)
        if self._timers[0] is timer:
            self._arm_loop_timer()
        return timer

    def pending(self) -> int:
        """Return the number of timers that have neither run nor been cancelled."""
        return len(self._timers) - self._cancelled_count

    def count_cancelled(self) -> None:
        """Count a cancelled timer, and remove all cancelled timers from the heap once they are the majority."""
        self._cancelled_count += 1
        if self._cancelled_count >= _CANCELLED_MIN_TO_SWEEP and self._cancelled_count * 2 > len(self._timers):
            self._timers = [timer for timer in self._timers if timer.callback is not None]
            heapify(self._timers)
            self._cancelled_count = 0

    def _arm_loop_timer(self) -> None:
        """Set the event loop's timer to the earliest deadline in the heap."""
        if not self._timers:
            return
        deadline = self._timers[0].deadline
        if self._wake_up_timer is not None:
            if self._wake_up_at <= deadline:
                return
            self._wake_up_timer.cancel()
        # Round the delay up. The loop's timers count whole milliseconds, so it would otherwise wake early and spin
        # until the deadline.
        delay_seconds = max(deadline - monotonic() + _TIMER_RESOLUTION_S / 2, _TIMER_RESOLUTION_S)
        self._wake_up_at = deadline
        self._wake_up_timer = self._loop.call_later(delay_seconds, self._on_wake_up)

    def _on_wake_up(self) -> None:
        self._wake_up_timer = None
        now, made_before = monotonic(), self._timers_created
        try:
            while self._timers:
                timer = self._timers[0]
                if timer.callback is not None and (timer.deadline > now or timer.order >= made_before):
                    break
                heappop(self._timers)
                self._run_timer(timer)
        finally:
            self._arm_loop_timer()

    def _run_timer(self, timer: _Timer) -> None:
        callback, timer.callback = timer.callback, None
        if callback is None:
            self._cancelled_count -= 1
            return
        try:
            callback()
        except Exception as error:
            self._report_callback_error(callback, error)

    def _report_callback_error(self, callback: Callable[[], None], error: Exception) -> None:
        self._loop.call_exception_handler({"message": f"a callback failed: {callback!r}", "exception": error})
