"""Keeps a pop or GETDEL in an always-writable bucket from removing data that no client sees. From feature level 4.

The *taker* is the node that the client has asked. Before the key's coordinator stores the removal, it sends the taker
a notice of what it is about to take, and waits for the answer. If the command then fails, the taker knows which:

- It has had no notice. Nothing was taken, and it refuses a notice that comes later.
- It has had one. The outcome is unknown, and the failure carries the data (`Failure.taken`).

Rejected: replying as if the take had succeeded, or putting the data back. A later holder of the turn may have taken
the same data, and a record does not show which write has removed a value. A client may also have deleted the key since.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from quorate.core.cells import score_in
from quorate.core.changes import EXCHANGE, Change, Outcome
from quorate.core.errors import PeerError
from quorate.core.messages import TakeNotice, TakeNoticeReply
from quorate.core.store import KEEPS_CHANGING, Failure, PutRequest, PutResult, Taker
from quorate.node.peers.gather import Answers, GatherOperation
from quorate.node.serving.key_queues import WaitingRequest

if TYPE_CHECKING:
    from quorate.node.serving.coordinator import Coordinator

TAKERS_LEVEL: Final = 4
AWAITED_NOTICES_MAX: Final = 3
"""For one request. If its data has changed after each, it takes nothing, and fails with `KEEPS_CHANGING`."""

_NO_TAKER: Final = Failure("unavailable", "the client's node did not answer the key's coordinator; nothing was taken")
_NO_NOTICE: Final = "the command could not be completed in time, and nothing was taken"

_Reply = Callable[[PutResult | Failure], None]
_Outcomes = tuple[Outcome, ...]


class Takers:
    """This node as a taker."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._last = 0
        self._open: dict[Taker, _Outcomes] = {}
        """The requests that have no reply yet, each with its latest notice."""
        dispatch = coordinator.peers.dispatch
        dispatch.register({TakeNotice: self._on_notice, TakeNoticeReply: dispatch.on_reply})

    def open(self, request: PutRequest, reply: _Reply) -> tuple[PutRequest, _Reply]:
        """`request` with its taker, and a `reply` that resolves an unknown outcome as far as it can."""
        self._last += 1
        taker = Taker(self._coordinator.ports.number, self._coordinator.storage.epochs.born, self._last)
        self._open[taker] = ()

        def close(result: PutResult | Failure) -> None:
            outcomes = self._open.pop(taker)
            if isinstance(result, Failure) and result.kind == "unknown":
                if outcomes:
                    result = replace(result, taken=_taken(request.changes, outcomes))
                else:
                    result = Failure("unavailable", _NO_NOTICE, result.missing)
            reply(result)

        return replace(request, taker=taker), close

    def note(self, taker: Taker, outcomes: _Outcomes) -> bool:
        """False: the client has its reply, so nothing may be taken."""
        if taker not in self._open:
            return False
        self._open[taker] = outcomes
        return True

    def _on_notice(self, member: int, message: TakeNotice, age_ms: float) -> None:
        if any(taker.member != self._coordinator.ports.number for taker, _ in message.takes):
            raise PeerError("a peer sent the notice of another node's pop")
        noted = [taker for taker, outcomes in message.takes if self.note(taker, outcomes)]
        self._coordinator.peers.send(member, TakeNoticeReply(message.id, noted))


class Notices:
    """Those of one write, at its coordinator."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._noted: dict[Taker, _Outcomes] = {}
        self._counts: dict[Taker, int] = {}
        self._due: dict[Taker, WaitingRequest] = {}

    def allow(self, requests: Sequence[WaitingRequest]) -> bool:
        """True if the write that gives `requests` their outcomes may be stored now. Otherwise `send` must follow."""
        own, due = self._coordinator.ports.number, self._due
        for one in requests:
            taker = one.request.taker
            if taker is None or not _takes(one) or self._noted.get(taker) == one.outcome:
                continue
            if taker.member != own or not self._coordinator.takers.note(taker, one.outcome):
                due[taker] = one
        return not due

    @property
    def are_due(self) -> bool:
        return bool(self._due)

    def send(self, timeout_ms: int, done: Callable[[list[WaitingRequest], Failure], None]) -> None:
        """`done` gets the requests that must take nothing, and why. The others have their outcomes worked out again."""
        peers = self._coordinator.peers
        if spent := [one for taker, one in self._due.items() if self._counts.get(taker, 0) >= AWAITED_NOTICES_MAX]:
            self._due = {}
            done(spent, KEEPS_CHANGING)
            return

        def on_answers(answers: Answers) -> None:
            due, self._due = self._due, {}
            for answer in answers.values():
                for taker in answer.noted:
                    if taker in due:
                        self._noted[taker] = due.pop(taker).outcome
                        self._counts[taker] = self._counts.get(taker, 0) + 1
            done(list(due.values()), self._coordinator.load.put_failed(_NO_TAKER) if due else _NO_TAKER)

        way_ms = peers.patience_ms([taker.member for taker in self._due])
        gather = GatherOperation(peers, timeout_ms + way_ms, on_answers)
        gather.send(self._messages(gather.id))

    def _messages(self, number: int) -> dict[int, TakeNotice]:
        notices: dict[int, TakeNotice] = {}
        for taker, one in self._due.items():
            if taker.member != self._coordinator.ports.number:
                notices.setdefault(taker.member, TakeNotice(number, [])).takes.append((taker, one.outcome))
        return notices


def _takes(one: WaitingRequest) -> bool:
    """A GETDEL that finds nothing can still remove an expired value."""
    return type(one.outcome) is tuple and (one.request.changes[0].action == EXCHANGE or any(one.outcome))


def _taken(changes: tuple[Change, ...], outcomes: _Outcomes) -> tuple[bytes, ...]:
    """The value, the members, or each member followed by its score."""
    if changes[0].action == EXCHANGE:
        return (outcomes[0],) if isinstance(outcomes[0], bytes) else ()
    taken: list[bytes] = []
    for change, outcome in zip(changes, outcomes, strict=False):
        if outcome:
            taken.append(change.name[1:])
        if isinstance(outcome, bytes) and len(outcome) == 8:
            taken.append(repr(score_in(outcome)).removesuffix(".0").encode())
    return tuple(taken)
