"""Spreads long computations over the iterations of the event loop.

A plain pause is not enough: if a hundred operations pause together, they all resume in the same iteration and block it.
So the operations take turns.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.base import steps
from quorate.base.limits import ISOLATED_STEP_MS
from quorate.base.ports import Clock, Scheduler

_SHORT_STEP_MS: Final = 1
_ITERATION_BUDGET_MS: Final = 4 * ISOLATED_STEP_MS


class LongSteps:
    """Lets one long step run per iteration of the event loop, in order of arrival."""

    def __init__(self, clock: Clock, scheduler: Scheduler) -> None:
        self._clock = clock
        self._scheduler = scheduler
        self._waiting: deque[Callable[[None], None]] = deque()
        self._spent_ms = 0.0

    @property
    def is_spent(self) -> bool:
        """True if the steps reported to `record_duration` have used up the time budget of this event-loop iteration."""
        return self._spent_ms > _ITERATION_BUDGET_MS

    def record_duration(self, duration_ms: float) -> None:
        """Report the duration of a step whose length was not known in advance, such as a script."""
        if duration_ms > _SHORT_STEP_MS:
            if not self._spent_ms:
                self._scheduler.call_soon(self._reset_spent_time)
            self._spent_ms += duration_ms

    async def wait(self) -> None:
        """Wait for an iteration in which no other long step runs."""
        await steps.Wait(self._enqueue)

    async def run[T](self, work: steps.Divided[T]) -> T:
        """Run `work` to its end. Every few milliseconds, pause until a later iteration of the event loop."""
        ends_ms = self._clock.monotonic_ms() + ISOLATED_STEP_MS
        while True:
            try:
                next(work)
            except StopIteration as end:
                result: T = end.value
                return result
            if self._clock.monotonic_ms() > ends_ms:
                await self.wait()
                ends_ms = self._clock.monotonic_ms() + ISOLATED_STEP_MS

    def _reset_spent_time(self) -> None:
        self._spent_ms = 0.0

    def _enqueue(self, resume: Callable[[None], None]) -> None:
        self._waiting.append(resume)
        if len(self._waiting) == 1:
            self._scheduler.call_soon(self._resume_first)

    def _resume_first(self) -> None:
        try:
            self._waiting[0](None)
        finally:
            self._waiting.popleft()
            if self._waiting:
                self._scheduler.call_soon(self._resume_first)
