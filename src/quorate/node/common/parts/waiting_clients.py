"""Lets the target of a forwarded write ask its sender whether the client still waits.

Say A forwards `HSET k f 1` to B, which is then cut off from the other replicas. The client times out, and writes
`HSET k f 2` elsewhere. If the cut heals within the time limit, B would create a version that replaces that write. Only
A has seen the client leave. So after a wait of `HELD_UP_MS`, B asks A before it creates a version.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.admission.limit import Limit
from quorate.dynamo.gossip.answers import Answers, GatherOperation, serve_questions
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.net.messages import Status
from quorate.node.common.parts.messages import WaitingAsk, WaitingReply

_ANSWER_MS: Final = 500
"""The key's other writes wait too, so a silent sender must leave them a part of their time limit."""


def ask_senders(peers: Peers, limits: list[Limit], then: Callable[[], None]) -> None:
    """Call `then` once `Limit.may_write` reflects the clients of these writes. A write that may not go on is returned
    to its sender, or ends as unknown if it is stored."""
    doubtful = [limit for limit in limits if limit.is_in_doubt()]
    if not doubtful:
        then()
        return
    numbers: dict[int, list[int]] = {}
    for limit in doubtful:
        numbers.setdefault(limit.sender, []).append(limit.forward_number)
    gather = GatherOperation(peers, _ANSWER_MS + peers.patience_ms(numbers), partial(_on_answers, doubtful, then))
    gather.send({sender: WaitingAsk(gather.id, asked) for sender, asked in numbers.items()})


def _on_answers(limits: list[Limit], then: Callable[[], None], answers: Answers) -> None:
    waiting = {(sender, number) for sender, reply in answers.items() for number in reply.numbers}
    for limit in limits:
        if limit.sender in answers:
            limit.on_sender_answer((limit.sender, limit.forward_number) in waiting)
        else:
            limit.on_sender_silent()
    then()


def answer_targets(peers: Peers) -> None:
    def is_awaited(number: int) -> bool:
        forward = peers.requests.pending.get(number)
        return isinstance(forward, ForwardOperation) and not forward.job.limit.is_abandoned()

    async def answer(question: WaitingAsk) -> WaitingReply:
        return WaitingReply(question.id, Status.OK, [number for number in question.numbers if is_awaited(number)])

    serve_questions(peers, WaitingAsk, answer)
