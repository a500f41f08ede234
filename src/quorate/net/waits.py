"""What the coroutines of a node wait for: timers, admission and answers of peers. `base.steps` runs them."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any, TypeVar

from quorate.base.admission.background import BackgroundAdmission
from quorate.base.node_ports import Ports
from quorate.base.steps import Wait as Wait  # noqa: PLC0414
from quorate.base.steps import run as run  # noqa: PLC0414

T = TypeVar("T")


def survive(ports: Ports, coroutine: Coroutine[Any, Any, object]) -> Wait[None]:
    """Wait until `coroutine` has ended, be it by an error: for a loop that goes on all the same.

    The error comes out as if the coroutine had been `run` by itself.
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
    """Wait for `delay_ms`; 0: until the next turn of the loop."""

    def start(resume: Callable[[None], None]) -> None:
        if delay_ms > 0:
            ports.scheduler.call_later(delay_ms, lambda: resume(None))
        else:
            ports.scheduler.call_soon(lambda: resume(None))

    return Wait(start)


def admission(ports: Ports, background: BackgroundAdmission, operations: int) -> Wait[None]:
    """Wait until so many operations of background work have been admitted (see `base.admission.background`)."""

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


def together(waits: Iterable[Wait[T]]) -> Wait[list[T]]:
    """Start all of `waits` and wait for every one; their values in the same order. The caller bounds how many."""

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
