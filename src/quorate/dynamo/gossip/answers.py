"""Sends a question to several members, and collects their replies until a deadline. Gets and puts do not use this.

`ask` takes a callback, and the other functions are for coroutines.
"""

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from quorate.base.node_ports import Ports
from quorate.base.steps import Wait as Wait  # noqa: PLC0414
from quorate.base.steps import run as run  # noqa: PLC0414
from quorate.dynamo.gossip.peers import Peers
from quorate.net.messages import PeerMessage
from quorate.net.waits import together

Answers = dict[int, Any]
"""The reply of each member. Members that did not answer are left out."""
Answerer = Callable[[Any], Coroutine[Any, Any, PeerMessage]]
"""A coroutine function that returns the reply to a question."""


class GatherOperation:
    """Collects several members' replies to one question.

    It calls `done` once: when every member has answered or disconnected, or on timeout.
    """

    def __init__(self, peers: Peers, timeout_ms: float, done: Callable[[Answers], None]) -> None:
        self._peers = peers
        self.done = done
        """Called with the replies when all members have answered or disconnected, or the time is up."""
        self.answers: Answers = {}
        self.awaited: list[int] = []
        """The members whose replies have not arrived yet."""
        self.reply_kinds: tuple[type, ...] = ()
        self._asked_ms = peers.waits.clock.monotonic_ms()
        self._last_awaited = 0
        self.id = peers.requests.open(self, timeout_ms)

    def send(self, questions: Mapping[int, PeerMessage]) -> None:
        """Send each member its message. Every message must carry this operation's `id`.

        A question to this node itself is not sent: the caller passes its answer to `on_reply`.
        """
        self.awaited = list(questions)
        for member, message in questions.items():
            self.reply_kinds = message.replies
            if member != self._peers.own_number and not self._peers.send(member, message):
                self.awaited.remove(member)
        self._finish_if_complete()

    def on_reply(self, member: int, message: Any) -> None:
        if member in self.awaited:
            self.awaited.remove(member)
            self.answers[member] = message
            self._finish_if_complete()

    def on_disconnected(self, member: int) -> None:
        if member in self.awaited:
            self.awaited.remove(member)
            self._finish_if_complete()

    def owed(self) -> Iterable[tuple[int, float]]:
        """Report no requests as unanswered, so that a slow answer never marks its peer as unresponsive."""
        return ()

    def on_silent(self, member: int) -> None:
        pass

    def on_time(self) -> None:
        """Handle the timeout: finish with the replies that have arrived."""
        self.awaited.clear()
        self._finish_if_complete()

    def _finish_if_complete(self) -> None:
        if self.awaited:
            self._last_awaited = self.awaited[-1]
        elif self.id in self._peers.requests.pending:
            self._peers.requests.close(self.id)
            if self._last_awaited != self._peers.own_number:
                self._peers.waits.note_member(self._last_awaited, self._asked_ms)
            self.done(self.answers)


def ask(
    peers: Peers,
    members: Iterable[int],
    question: Callable[[int], PeerMessage],
    timeout_ms: float,
    done: Callable[[Answers], None],
) -> None:
    """Send `question(id)` to all `members`, and call `done` with the replies that arrive in time.

    The round trip to the farthest member is added to `timeout_ms`.
    """
    asked = list(members)
    gather = GatherOperation(peers, timeout_ms + peers.patience_ms(asked), done)
    gather.send(dict.fromkeys(asked, question(gather.id)))


def with_request_id(question: PeerMessage, number: int) -> PeerMessage:
    """Return a copy of `question` whose request id is `number`."""
    return replace(question, id=number)


def answer(peers: Peers, member: int, question: Callable[[int], PeerMessage], timeout_ms: float) -> Wait[Any]:
    """Send `question(id)` to `member`, and wait for its reply. The result is None if none arrives in time."""

    def start(resume: Callable[[Any], None]) -> None:
        ask(peers, [member], question, timeout_ms, lambda found: resume(found.get(member)))

    return Wait(start)


def answers(
    peers: Peers, members: Sequence[int], question: Callable[[int], PeerMessage], timeout_ms: float
) -> Wait[Answers]:
    """Send `question(id)` to all `members`, and wait for the replies that arrive in time."""
    return Wait(lambda resume: ask(peers, members, question, timeout_ms, resume))


async def answers_with_own(
    peers: Peers, members: Sequence[int], question: Callable[[int], PeerMessage], timeout_ms: float, answerer: Answerer
) -> Answers:
    """Ask `members` as `answers` does, and add this node's own answer, which is computed while it waits for them."""
    waits: list[Wait[Any]] = [Wait(partial(run, answerer(question(0)))), answers(peers, members, question, timeout_ms)]
    own, others = await together(waits)
    return {peers.own_number: own, **others}


def serve_questions(peers: Peers, kind: type[PeerMessage], answerer: Answerer) -> None:
    """Answer the questions of this `kind` with `answerer`, and accept the replies to this node's own questions."""

    def on_question(member: int, question: PeerMessage, age_ms: float) -> None:
        run(answerer(question), partial(peers.send, member))

    peers.dispatch.register({kind: on_question, **dict.fromkeys(kind.replies, peers.dispatch.on_reply)})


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
    """Send `question(id)` to `members`, and wait until the replies satisfy `is_enough` or no more can arrive.

    With `hedge_ms`, each member is asked only after the previous one has failed or has been silent for that long. With
    `ask_self`, `members` may include this node. Unlike `ask`, this adds no round trip to `timeout_ms`, which may be all
    that is left of a client's time limit.
    """

    def start(resume: Callable[[Answers], None]) -> None:
        found: Answers = {}
        unasked = list(members)
        awaited = list(members)
        ends_ms = ports.clock.monotonic_ms() + timeout_ms
        has_ended = False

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
                    gather = GatherOperation(peers, left_ms, partial(on_end, member))
                    gather.send({member: question(gather.id)})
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
