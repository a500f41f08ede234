"""Lets commands that run concurrently take one step in the order in which they were started."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from quorate.base.ports import Scheduler


class Turn:
    """One command's place in that order."""

    def __init__(self, previous: Turn | None, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._has_come: bool = previous is None or (previous._has_come and previous._has_ended)
        self._has_ended: bool = False
        self._resume: Callable[[None], None] | None = None
        self._next: Turn | None = None
        if previous is not None and not self._has_come:
            previous._next = self

    def wait(self, resume: Callable[[None], None]) -> None:
        """Call `resume` once all earlier turns have ended."""
        if self._has_come:
            resume(None)
        else:
            self._resume = resume

    def end(self) -> None:
        """Let the next command go on. It is safe to call this again, or before the turn has come."""
        self._has_ended = True
        if self._has_come and self._next is not None:
            self._scheduler.call_soon(partial(Turn._begin, self._next))
            self._next = None

    def _begin(self) -> None:
        self._has_come = True
        if self._has_ended:
            self.end()
        elif self._resume is not None:
            self._resume(None)
