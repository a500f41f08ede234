"""What the coroutines of a node wait for: timers, admission and answers of peers. `core.steps` runs them."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, TypeVar

from quorate.core.admission.background import BackgroundAdmission
from quorate.core.messages import Message
from quorate.core.steps import Wait as Wait  # noqa: PLC0414
from quorate.core.steps import run as run  # noqa: PLC0414
from quorate.node.peers.gather import Answers, ask
from quorate.node.peers.peers import Peers
from quorate.node.ports import Ports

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
    """Wait until so many operations of background work have been admitted (see `core.admission.background`)."""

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


def answer(peers: Peers, member: int, question: Callable[[int], Message], timeout_ms: float) -> Wait[Any]:
    """Ask `member` the message that `question(id)` makes; its reply, or None if none came in time."""

    def start(resume: Callable[[Any], None]) -> None:
        ask(peers, [member], question, timeout_ms, lambda found: resume(found.get(member)))

    return Wait(start)


def answers(
    peers: Peers, members: Sequence[int], question: Callable[[int], Message], timeout_ms: float
) -> Wait[Answers]:
    """Ask all `members` the message that `question(id)` makes; what came in time."""
    return Wait(lambda resume: ask(peers, members, question, timeout_ms, resume))


def together(waits: Iterable[Wait[T]]) -> Wait[list[T]]:
    """Start all of `waits` and wait for every one; their values in the same order. The caller bounds how many."""

    def start(resume: Callable[[list[T]], None]) -> None:
        started = list(waits)
        values: dict[int, T] = {}
        if not started:
            resume([])
            return

        def one(place: int, value: T) -> None:
            values[place] = value
            if len(values) == len(started):
                resume([values[place] for place in range(len(started))])

        for place, wait in enumerate(started):
            wait.start(lambda value, place=place: one(place, value))  # type: ignore[misc]

    return Wait(start)
