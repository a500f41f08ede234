"""Runs coroutines from callbacks, so that a protocol with many steps reads from top to bottom.

A coroutine awaits only `Wait` objects. Each starts some work, whose callback resumes the coroutine exactly once. This
adds no scheduling of its own, unlike `asyncio` tasks, which cost a future for each step and are not deterministic.

If the node stops, a waiting coroutine is never resumed. So avoid `finally` around an `await`: Python would run that
block at an arbitrary time, when it frees the coroutine.
"""

from collections.abc import Callable, Coroutine, Generator
from typing import Any

type Divided[T] = Generator[None, None, T]
"""A long computation, written as a generator. At each `yield`, its caller may let other requests run."""


class Wait[T]:
    """An awaitable. `start(resume)` begins the work, which calls `resume(value)` exactly once, possibly immediately."""

    __slots__ = ("start",)

    def __init__(self, start: Callable[[Callable[[T], None]], None]) -> None:
        self.start = start

    @classmethod
    def __class_getitem__(cls, item: object) -> type:
        """Return the class itself, instead of the usual generic alias. That alias would make `Wait[T](…)` ten times as
        slow as `Wait(…)`."""
        return cls

    def __await__(self) -> Generator[Wait[T], T, T]:
        return (yield self)


class _RunningCoroutine:
    """A running coroutine. It loops instead of recursing, so waits that end immediately use no stack."""

    __slots__ = ("_coroutine", "_is_running", "_is_waiting", "_on_done", "_resume_value")

    def __init__(self, coroutine: Coroutine[Any, Any, Any], done: Callable[[Any], object]) -> None:
        self._coroutine = coroutine
        self._on_done = done
        self._resume_value: Any = None
        self._is_waiting = False
        self._is_running = False

    def resume(self, value: Any) -> None:
        assert self._is_waiting, "a step is resumed once"
        self._is_waiting = False
        self._resume_value = value
        if not self._is_running:
            self.run_until_wait()

    def run_until_wait(self) -> None:
        self._is_running = True
        try:
            while not self._is_waiting:
                value, self._resume_value = self._resume_value, None
                try:
                    wait = self._coroutine.send(value)
                except StopIteration as end:
                    self._on_done(end.value)
                    return
                self._is_waiting = True
                wait.start(self.resume)
        finally:
            self._is_running = False


def run[T](coroutine: Coroutine[Any, Any, T], done: Callable[[T], object] = lambda result: None) -> None:
    """Start `coroutine`, and call `done(result)` when it ends. The coroutine must handle all expected failures itself:
    an exception would surface in whichever callback last resumed it."""
    _RunningCoroutine(coroutine, done).run_until_wait()


def finished[T](work: Generator[object, None, T]) -> T:
    """Run `work` to its end without letting other requests run, and return its result."""
    try:
        while True:
            next(work)
    except StopIteration as end:
        result: T = end.value
        return result


class WouldWait(Exception):
    """A coroutine that had to end at once has suspended, and was closed."""


def run_synchronously[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never actually suspends, and return its result. Raises `WouldWait`."""
    values: list[Any] = [None]
    try:
        while values:
            coroutine.send(values.pop()).start(values.append)
    except StopIteration as end:
        result: T = end.value
        return result
    coroutine.close()
    raise WouldWait
