"""What the coroutines of a node wait for: timers, admission and answers of peers. `base.steps` runs them."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import partial
from typing import Any, TypeVar

from quorate.base.admission.background import BackgroundAdmission
from quorate.base.node_ports import Ports
from quorate.base.steps import Wait as Wait  # noqa: PLC0414
from quorate.base.steps import run as run  # noqa: PLC0414
from quorate.dynamo.gossip.gather import Answers, ask
from quorate.dynamo.gossip.peers import Peers
from quorate.net.messages import PeerMessage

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


def answer(peers: Peers, member: int, question: Callable[[int], PeerMessage], timeout_ms: float) -> Wait[Any]:
    """Ask `member` the message that `question(id)` makes; its reply, or None if none came in time."""

    def start(resume: Callable[[Any], None]) -> None:
        ask(peers, [member], question, timeout_ms, lambda found: resume(found.get(member)))

    return Wait(start)


def answers(
    peers: Peers, members: Sequence[int], question: Callable[[int], PeerMessage], timeout_ms: float
) -> Wait[Answers]:
    """Ask all `members` the message that `question(id)` makes; what came in time."""
    return Wait(lambda resume: ask(peers, members, question, timeout_ms, resume))


def answers_until(
    ports: Ports,
    peers: Peers,
    members: Sequence[int],
    question: Callable[[int], PeerMessage],
    timeout_ms: float,
    is_enough: Callable[[Answers], bool],
    hedge_ms: float = 0,
    ask_self: Callable[[PeerMessage, Callable[[PeerMessage], None]], None] | None = None,
) -> Wait[Answers]:
    """As `answers`, but it ends as soon as they are enough.

    With `hedge_ms`, each member is asked only when the one before it has failed, or has been silent for that long.
    With `ask_self`, `members` may include this node.
    """

    def start(resume: Callable[[Answers], None]) -> None:
        found: Answers = {}
        unasked, awaited = list(members), list(members)
        ends_ms, has_ended = ports.clock.monotonic_ms() + timeout_ms, False

        def go_on() -> None:
            nonlocal has_ended
            if has_ended:
                return
            if not awaited or is_enough(found):
                has_ended = True
                resume(dict(found))
            elif unasked:
                member = unasked.pop(0)
                if ask_self is not None and member == peers.own_number:
                    ask_self(question(0), lambda reply: on_end(member, {member: reply}))
                else:
                    left_ms = max(1, ends_ms - ports.clock.monotonic_ms())
                    ask(peers, [member], question, left_ms, partial(on_end, member))
                if not hedge_ms:
                    go_on()
                elif unasked:
                    ports.scheduler.call_later(hedge_ms, lambda: go_on() if member in awaited else None)

        def on_end(member: int, answered: Answers) -> None:
            awaited.remove(member)
            found.update(answered)
            go_on()

        go_on()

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
