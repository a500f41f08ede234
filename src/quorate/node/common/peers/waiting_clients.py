"""Lets the target of a forwarded write ask its sender whether the client still waits.

**A forwarded write creates a version only within `HELD_UP_MS` of word from its sender.** The forward itself is such
word, from the moment at which it was sent. The sender says no once its client has left, or it has begun a repeat.

Say A forwards `DEL k` to B, which has paused. The client times out, and sets the key elsewhere. If B resumes within the
time limit, it would delete that value. Only A has seen the client leave. So B asks A, and drops the write. It asks
again after any later wait: for a lease, a read, or the replicas' reports before a second round.

Rejected: return a late write to its sender, to be sent again. On a congested link the next copy is as late, so the
target would have to guess which delays are stalls.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.admission.limit import HELD_UP_MS, Limit
from quorate.base.admission.pressure import Pressure
from quorate.base.limits import COMMAND_WAIT_MS_MAX, REQUEST_TIMEOUT_DEFAULT_MS
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.answers import Answers, GatherOperation, serve_questions
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.net.messages import Status
from quorate.node.common.peers.messages import WaitingAsk, WaitingReply

_ANSWER_MS: Final = 500
"""The key's other writes wait too, so a silent sender must leave them a part of their time limit."""


class LateWrites:
    """Holds the forwarded writes that are late before they begin. All those of one iteration of the event loop share
    one question to each sender, because a stall or a congested link delays many."""

    def __init__(self, ports: Ports, peers: Peers) -> None:
        self._ports: Final = ports
        self._peers: Final = peers
        self._by_sender: dict[int, list[tuple[Limit, Callable[[], None]]]] = {}

    def ask_sender(self, limit: Limit, then: Callable[[], None]) -> None:
        self._ports.count("late_writes_asked")
        if limit.sender not in self._by_sender:
            self._ports.scheduler.call_soon(partial(self._ask, limit.sender))
        self._by_sender.setdefault(limit.sender, []).append((limit, then))

    def _ask(self, sender: int) -> None:
        writes = self._by_sender.pop(sender)

        # No other write waits for these, so they can wait for a congested link.
        ask_senders(self._peers, [limit for limit, _ in writes], partial(_call_all, writes), COMMAND_WAIT_MS_MAX)


def _call_all(writes: list[tuple[Limit, Callable[[], None]]]) -> None:
    """Continue the writes while the answer is fresh. If one raises an exception, the others still run."""
    failure: Exception | None = None
    for _, then in writes:
        try:
            then()
        except Exception as error:
            failure = error
    if failure is not None:
        raise failure


def ask_senders(peers: Peers, limits: list[Limit], then: Callable[[], None], timeout_ms: int = _ANSWER_MS) -> None:
    """Call `then` once `Limit.may_write` reflects the clients of these writes. A write that may not go on is returned
    to its sender, or ends as unknown if it is stored."""
    doubtful = [limit for limit in limits if limit.is_in_doubt()]
    if doubtful:
        ask_senders_now(peers, doubtful, then, timeout_ms)
    else:
        then()


def is_held_up_by(peers: Peers, member: int) -> bool:
    """True if word from a write's sender is too old after one round trip to `member`."""
    return peers.detector.distance_ms(member) > HELD_UP_MS


def ask_senders_now(peers: Peers, limits: list[Limit], then: Callable[[], None], timeout_ms: int = _ANSWER_MS) -> None:
    """Like `ask_senders`, even if their last word is recent. All the writes must have a sender."""
    numbers: dict[int, list[int]] = {}
    for limit in limits:
        numbers.setdefault(limit.sender, []).append(limit.forward_number)
        limit.on_sender_asked()
    gather = GatherOperation(peers, timeout_ms + peers.patience_ms(numbers), partial(_on_answers, limits, then))
    gather.send({sender: WaitingAsk(gather.id, asked) for sender, asked in numbers.items()})


def _on_answers(limits: list[Limit], then: Callable[[], None], answers: Answers) -> None:
    left_ms = {
        (sender, number): left
        for sender, reply in answers.items()
        for number, left in zip(reply.numbers, reply.left_ms, strict=False)
    }
    for limit in limits:
        if limit.sender in answers:
            limit.on_sender_answer(left_ms.get((limit.sender, limit.forward_number)))
        else:
            limit.on_sender_silent()
    then()


def answer_targets(peers: Peers, pressure: Pressure) -> None:
    def waiting_limit(number: int) -> Limit | None:
        forward = peers.requests.pending.get(number)
        if not isinstance(forward, ForwardOperation) or forward.policy.is_superseded():
            return None
        return None if forward.job.limit.is_abandoned() else forward.job.limit

    async def answer(question: WaitingAsk) -> WaitingReply:
        limits = {number: limit for number in question.numbers if (limit := waiting_limit(number))}
        for limit in limits.values():  # On a congested link, the answer takes as long as the write has.
            limit.extend(pressure, REQUEST_TIMEOUT_DEFAULT_MS)
        return WaitingReply(question.id, Status.OK, list(limits), [max(0, one.left_ms()) for one in limits.values()])

    serve_questions(peers, WaitingAsk, answer)
