"""Operations of many steps, written as coroutines and driven by callbacks.

As callbacks, the steps of an operation are scattered over many functions. As a coroutine, it reads from top to bottom.
A coroutine awaits only `Wait` objects. Each starts something, whose callback resumes the coroutine. So this module adds
no scheduling of its own, and the simulator runs it unchanged.

A coroutine is resumed exactly once for each `Wait`, and never from inside itself. If its node has stopped, it is never
resumed: avoid `finally` around an `await`, because the garbage collector would run it.

Rejected: `asyncio` tasks. They cost a future for each step, and the simulator could not run them deterministically.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from typing import Any, Generic, TypeVar

T = TypeVar("T")

Divided = Generator[None, None, T]
"""A computation that yields wherever its caller may let other requests run."""


class Wait(Generic[T]):
    """Something to await: `start(resume)` begins it, and `resume(value)` is called exactly once when it is done,
    possibly at once."""

    __slots__ = ("start",)

    def __init__(self, start: Callable[[Callable[[T], None]], None]) -> None:
        self.start = start

    def __class_getitem__(cls, item: object) -> type:
        """`Wait[T](…)` would otherwise take ten times as long as `Wait(…)`."""
        return cls

    def __await__(self) -> Generator[Wait[T], T, T]:
        return (yield self)


class _Run:
    """One coroutine on its way. A loop, not a recursion: a thousand waits that end at once take no stack."""

    __slots__ = ("_coroutine", "_done", "_running", "_value", "_waiting")

    def __init__(self, coroutine: Coroutine[Any, Any, Any], done: Callable[[Any], None]) -> None:
        self._coroutine = coroutine
        self._done = done
        self._value: Any = None
        self._waiting = False
        self._running = False

    def resume(self, value: Any) -> None:
        assert self._waiting, "a step is resumed once"
        self._waiting = False
        self._value = value
        if not self._running:
            self.go_on()

    def go_on(self) -> None:
        self._running = True
        try:
            while not self._waiting:
                value, self._value = self._value, None
                try:
                    wait = self._coroutine.send(value)
                except StopIteration as end:
                    self._done(end.value)
                    return
                self._waiting = True
                wait.start(self.resume)
        finally:
            self._running = False


def run(coroutine: Coroutine[Any, Any, T], done: Callable[[T], None]) -> None:
    """Begin `coroutine` now; `done(result)` is called when it has ended. What it raises comes out of the callback
    that resumed it, so it has to handle everything that may go wrong in the world."""
    _Run(coroutine, done).go_on()


def finished(work: Divided[T]) -> T:
    """The result of `work`, without pauses."""
    try:
        while True:
            next(work)
    except StopIteration as end:
        result: T = end.value
        return result


def immediately(coroutine: Coroutine[Any, Any, T]) -> T:
    """The result of a coroutine whose steps all end without waiting."""
    results: list[T] = []
    run(coroutine, results.append)
    assert results, "the coroutine does not wait"
    return results[0]
