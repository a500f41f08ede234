"""Awaitable timers and combinators for a node's coroutines, which `base.steps` runs."""

from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any

from quorate.base.admission.background import BackgroundAdmission
from quorate.base.node_ports import Ports
from quorate.base.steps import Wait as Wait  # noqa: PLC0414
from quorate.base.steps import run as run  # noqa: PLC0414


def wait_ignoring_errors(ports: Ports, coroutine: Coroutine[Any, Any, object]) -> Wait[None]:
    """Wait until `coroutine` ends, even with an exception.

    The exception is still raised to the event loop.
    """

    def start(resume: Callable[[None], None]) -> None:
        async def reported() -> None:
            try:
                await coroutine
            except Exception:
                ports.scheduler.call_soon(lambda: resume(None))
                raise

        run(reported(), resume)

    return Wait(start)


def pause(ports: Ports, delay_ms: float) -> Wait[None]:
    """Wait for `delay_ms`. A delay of 0 waits for the next iteration of the event loop."""

    def start(resume: Callable[[None], None]) -> None:
        if delay_ms > 0:
            ports.scheduler.call_later(delay_ms, lambda: resume(None))
        else:
            ports.scheduler.call_soon(lambda: resume(None))

    return Wait(start)


def within[T](ports: Ports, wait: Wait[T], timeout_ms: float, late: T) -> Wait[T]:
    """Return the result of `wait`, or `late` if it has not ended after `timeout_ms`."""

    def start(resume: Callable[[T], None]) -> None:
        waiting = [resume]

        def end(result: T) -> None:
            if waiting:
                waiting.pop()(result)

        wait.start(end)
        ports.scheduler.call_later(timeout_ms, lambda: end(late))

    return Wait(start)


def admission(ports: Ports, background: BackgroundAdmission, operations: int) -> Wait[None]:
    """Wait until the budget for background work admits this many `operations`."""

    def start(resume: Callable[[None], None]) -> None:
        left = operations

        def take() -> None:
            nonlocal left
            left -= background.take(left, ports.clock.monotonic_ms())
            if left <= 0:
                resume(None)
            else:
                ports.scheduler.call_later(background.delay_ms(), take)

        take()

    return Wait(start)


def together[T](waits: Iterable[Wait[T]]) -> Wait[list[T]]:
    """Start all `waits`, and return their results in order when all have ended. The caller must bound their number."""

    def start(resume: Callable[[list[T]], None]) -> None:
        started = list(waits)
        left = len(started)
        values: list[Any] = [None] * left
        if not started:
            resume([])
            return

        def one(place: int, value: T) -> None:
            nonlocal left
            values[place] = value
            left -= 1
            if not left:
                resume(values)

        for place, wait in enumerate(started):
            wait.start(partial(one, place))

    return Wait(start)


def concurrently[T](coroutines: Iterable[Coroutine[Any, Any, T]]) -> Wait[list[T]]:
    """Like `together`, for coroutines."""
    return together(Wait(partial(run, coroutine)) for coroutine in coroutines)
