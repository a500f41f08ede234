"""Keeps a pop or GETDEL in an always-writable bucket from removing data that no client sees.

The *taker* is the node that the client has asked. Before the key's coordinator stores the removal, it sends the taker
a notice of what it is about to take, and waits for the answer. If the command then fails, the taker knows which:

- It has had no notice. Nothing was taken, and it refuses a notice that comes later. If there is time, it tries
  once more.
- It has had one. It finds out whether the data is its own (`doubts`). If it cannot, the outcome is unknown, and the
  failure carries the data (`Failure.taken`).

A taker also refuses the notice if its client has left, so nothing is taken for a client that is known to be gone.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from itertools import zip_longest
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from quorate.base.errors import PeerError
from quorate.base.failure import Failure
from quorate.dynamo.gossip.gather import Answers, GatherOperation
from quorate.dynamo.quorum.requests import Outcome, PutReply, PutResult
from quorate.net.waits import run
from quorate.node.crdt.changes import EXCHANGE, Change
from quorate.node.crdt.elements import score_in
from quorate.node.crdt.key_queues import WaitingRequest
from quorate.node.leases.in_doubt import Doubt, HasLeft, Notice
from quorate.node.leases.lease_table import takes_data
from quorate.node.leases.messages import TakePrepare, TakePrepareReply
from quorate.node.leases.quorum_lease import take_sides
from quorate.node.leases.takes import Take
from quorate.node.requests import OriginNode, PutRequest
from quorate.node.store import KEEPS_CHANGING

if TYPE_CHECKING:
    from quorate.node.router import Router

AWAITED_NOTICES_MAX: Final = 3
"""For one request. If its data has changed after each, it takes nothing, and fails with `KEEPS_CHANGING`."""

_NO_TAKER: Final = Failure("unavailable", "the client's node did not answer the key's coordinator; nothing was taken")
_NO_NOTICE: Final = "the command could not be completed in time, and nothing was taken"
_UNSETTLED: Final = Failure("unknown", "the replicas could not tell whether another client has taken the same data")

_Outcomes = tuple[Outcome, ...]
_Noticed = tuple[_Outcomes, Take | None]

log = logging.getLogger(__name__)


class _Attempt:
    """One attempt at a pop or GETDEL, at its taker."""

    def __init__(self, node: Router, asked: PutRequest, origin_node: OriginNode, has_left: HasLeft) -> None:
        self.request = replace(asked, origin_node=origin_node)
        self.has_left = has_left
        self.notice: Notice | None = None
        """The latest."""
        self._node = node
        self._asked = asked
        self._since_ms = node.ports.clock.monotonic_ms()
        self._ring = node.view.ring

    def resolve(self, failure: Failure, timeout_ms: int, reply: PutReply) -> None:
        """The attempt has failed. Reply with what the notice, or its absence, shows of the outcome."""
        notice, is_unknown = self.notice, failure.kind == "unknown"
        if notice is None and is_unknown:
            self._try_again(failure, timeout_ms, reply)
        elif notice is None:
            reply(failure)
        elif notice.take is not None and (is_unknown or failure.message == KEEPS_CHANGING.message):
            run(self._settle(notice), reply)
        else:
            reply(_with_data(failure, self.request, notice) if is_unknown else failure)

    def _try_again(self, failure: Failure, timeout_ms: int, reply: PutReply) -> None:
        """Nothing was taken. The next attempt has a time limit of its own, so it is the last."""
        has_time = self._node.ports.clock.monotonic_ms() < self._since_ms + timeout_ms * 2 / 3
        if has_time and not self._asked.timeout_ms:
            self._node.put(replace(self._asked, timeout_ms=timeout_ms), reply)
        else:
            reply(Failure("unavailable", _NO_NOTICE, failure.missing))

    async def _settle(self, notice: Notice) -> PutResult | Failure:
        node, request = self._node, self.request
        doubt = Doubt(node, request, notice, self._since_ms, self._ring, self.has_left)
        node.ports.count("takes_in_doubt")
        result = await doubt.settle()
        if isinstance(result, Failure) and result.kind == "unknown":
            return _with_data(result, request, notice)  # A client that has only closed its side still reads this.
        if result is not None:
            return result
        log.error("could not learn the outcome of a pop or GETDEL of %r; its error has the data", request.key[:128])
        return _with_data(_UNSETTLED, request, notice)


class OriginNodes:
    """This node as a taker."""

    def __init__(self, node: Router) -> None:
        self._node = node
        self._last = 0
        self._attempts: dict[OriginNode, _Attempt] = {}
        """Those that have no result yet. Each has a `OriginNode` of its own, so a notice for an earlier one is
        refused."""
        self._clients: dict[OriginNode, HasLeft] = {}
        """Those that wait for a reply, by ticket."""
        dispatch = node.peers.dispatch
        dispatch.register({TakePrepare: self._on_notice, TakePrepareReply: dispatch.on_reply})

    def attend(self, request: PutRequest, reply: PutReply, has_left: HasLeft) -> tuple[PutRequest, PutReply]:
        """See `Transactions.attend`.

        A request cannot carry a function to `open`. So it carries a ticket as its `origin_node`, for all its attempts.
        """
        if not self._has_notices(request):
            return request, reply
        ticket = self._new_taker()
        self._clients[ticket] = has_left

        def close(result: PutResult | Failure) -> None:
            del self._clients[ticket]
            reply(result)

        return replace(request, origin_node=ticket), close

    def open(self, asked: PutRequest, reply: PutReply, timeout_ms: int) -> tuple[PutRequest, PutReply]:
        """Begin an attempt: `asked` with its taker, and a `reply` that resolves an unknown outcome as far as it can.

        A request that is repeated within an attempt keeps its taker.
        """
        if asked.origin_node in self._attempts or not self._has_notices(asked):
            return asked, reply
        has_left = _never if asked.origin_node is None else self._clients.get(asked.origin_node)
        if has_left is None:  # It has had its reply, so its notice will be refused.
            return asked, reply
        origin_node = self._new_taker()
        attempt = self._attempts[origin_node] = _Attempt(self._node, asked, origin_node, has_left)

        def close(result: PutResult | Failure) -> None:
            del self._attempts[origin_node]
            if isinstance(result, PutResult):
                reply(result)
            else:
                attempt.resolve(result, timeout_ms, reply)

        return attempt.request, close

    def _has_notices(self, request: PutRequest) -> bool:
        return takes_data(request.changes) and not self._node.view.bucket(request.bucket).serialised

    def _new_taker(self) -> OriginNode:
        self._last += 1
        return OriginNode(self._node.ports.number, self._node.storage.epochs.born, self._last)

    def can_settle(self, request: PutRequest) -> bool:
        """True if this node can learn the outcome of `request` without its coordinator."""
        if request.origin_node not in self._attempts or not takes_data(request.changes):
            return False
        notice = self._attempts[request.origin_node].notice
        return notice is None or notice.take is not None

    def note(self, origin_node: OriginNode, noticed: _Noticed, sides: Sequence[tuple[int, ...]]) -> bool:
        """False: the client has its reply or has left, so nothing may be taken."""
        attempt = self._attempts.get(origin_node)
        if attempt is None or attempt.has_left():
            return False
        attempt.notice = Notice(*noticed, sides)
        return True

    def _on_notice(self, member: int, message: TakePrepare, age_ms: float) -> None:
        if any(origin_node.member != self._node.ports.number for origin_node, _ in message.takes):
            raise PeerError("a peer sent the notice of another node's pop")
        sides = [tuple(side) for side in message.sides]
        takes = zip_longest(message.takes, message.versions[: len(message.takes)])
        noted = [
            origin_node for (origin_node, outcomes), take in takes if self.note(origin_node, (outcomes, take), sides)
        ]
        self._node.peers.send(member, TakePrepareReply(message.id, noted))


class Notices:
    """Those of one write, at its coordinator."""

    def __init__(self, node: Router, key: bytes) -> None:
        self._node = node
        self._key = key
        self._sent: dict[OriginNode, _Noticed] = {}
        self._noted: dict[OriginNode, _Noticed] = {}
        self._counts: dict[OriginNode, int] = {}
        self._due: dict[OriginNode, tuple[WaitingRequest, _Noticed]] = {}

    def allow(self, requests: Sequence[WaitingRequest], takes: Mapping[WaitingRequest, Take]) -> bool:
        """True if the write that gives `requests` their outcomes may be stored now. Otherwise `send` must follow."""
        for one in requests:
            origin_node, noticed = one.request.origin_node, (one.outcome, takes.get(one))
            if origin_node is None or not _takes(one) or self._noted.get(origin_node) == noticed:
                continue
            self._sent[origin_node] = noticed
            is_here = origin_node.member == self._node.ports.number
            if is_here and self._node.origin_nodes.note(origin_node, noticed, self._sides()):
                self._noted[origin_node] = noticed
            else:
                self._due[origin_node] = one, noticed
        return not self._due

    @property
    def are_due(self) -> bool:
        return bool(self._due)

    def are_for_others(self, requests: Sequence[WaitingRequest]) -> bool:
        """True if a taker may have a notice, and its request is not among these."""
        return bool(self._sent) and not self._sent.keys() <= {one.request.origin_node for one in requests}

    def are_unmet(self, done: Sequence[WaitingRequest]) -> bool:
        """True if a taker may have a notice that is not the outcome of one of these requests."""
        outcomes = {one.request.origin_node: one.outcome for one in done}
        return any(outcomes.get(origin_node) != noticed[0] for origin_node, noticed in self._sent.items())

    def send(self, timeout_ms: int, done: Callable[[list[WaitingRequest], Failure], None]) -> None:
        """`done` gets the requests that must take nothing, and why. The others have their outcomes worked out again."""
        peers, counts = self._node.peers, self._counts
        if spent := [
            one for origin_node, (one, _) in self._due.items() if counts.get(origin_node, 0) >= AWAITED_NOTICES_MAX
        ]:
            self._due = {}
            done(spent, KEEPS_CHANGING)
            return

        def on_answers(answers: Answers) -> None:
            due, self._due = self._due, {}
            for answer in answers.values():
                for origin_node in answer.noted:
                    if origin_node in due:
                        self._noted[origin_node] = due.pop(origin_node)[1]
                        counts[origin_node] = counts.get(origin_node, 0) + 1
            silent = [one for one, _ in due.values()]
            done(silent, self._node.load.put_failed(_NO_TAKER) if due else _NO_TAKER)

        way_ms = peers.patience_ms([origin_node.member for origin_node in self._due])
        gather = GatherOperation(peers, timeout_ms + way_ms, on_answers)
        gather.send(self._messages(gather.id))

    def _messages(self, number: int) -> dict[int, TakePrepare]:
        notices: dict[int, TakePrepare] = {}
        for origin_node, (_, (outcomes, take)) in self._due.items():
            if origin_node.member != self._node.ports.number:
                sides = [] if take is None else list(map(list, self._sides()))
                notice = notices.setdefault(origin_node.member, TakePrepare(number, [], [], sides))
                notice.takes.append((origin_node, outcomes))
                notice.versions.extend([] if take is None else [take])
        return notices

    def _sides(self) -> list[tuple[int, ...]]:
        return take_sides(self._node.view.placement_of(self._key))


def _never() -> bool:
    return False


def _takes(one: WaitingRequest) -> bool:
    """A GETDEL that finds nothing can still remove an expired value."""
    changes = one.request.changes
    return takes_data(changes) and type(one.outcome) is tuple and (changes[0].action == EXCHANGE or any(one.outcome))


def _with_data(failure: Failure, request: PutRequest, notice: Notice) -> Failure:
    return replace(failure, taken=_taken(request.changes, notice.outcomes))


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
