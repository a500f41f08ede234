"""Keeps a pop or GETDEL in an always-writable bucket from removing data that no client receives.

The *origin node* is the node that the client is connected to. Before the coordinator stores the removal, it sends the
origin node a *prepare* with the data to be taken, and waits for the answer. If the command then fails, there are two
cases:

- The origin node has no prepare. Nothing was taken, and the node refuses any prepare that arrives later. If there is
  time, it tries the command again.
- It has a prepare. It finds out whether another client has received the data (`node.available.leases.in_doubt`). If it
  cannot find out, the outcome is unknown, and the error carries the data (`Failure.taken`).

The origin node also refuses a prepare if its client has disconnected, so nothing is taken for a client that is known to
be gone.
"""

import logging
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.admission.limit import Limit
from quorate.base.errors import PeerError
from quorate.base.failure import Code, Failure
from quorate.base.steps import Wait, run
from quorate.dynamo.requests import Outcome, PutReply, PutResult
from quorate.net.waits import pause
from quorate.node.available.leases.in_doubt import HasClientLeft, InDoubtTake, PreparedTake, TakeAttempt
from quorate.node.available.leases.messages import TakePrepare, TakePrepareReply
from quorate.node.available.leases.take_records import TakeRecords
from quorate.node.common.context import NodeContext
from quorate.values.elements.changes import EXCHANGE, Change
from quorate.values.elements.elements import decode_score
from quorate.values.leased_writes import takes_data
from quorate.values.requests import ChangeElements, OriginNode, WriteEnvelope

_RETRY_PAUSE_MS: Final = 10
_NOTHING_REMOVED_TEXT: Final = "the command timed out, and nothing was removed; try again"
_UNRESOLVED_FAILURE: Final = Failure(
    "unknown", "the replicas could not determine whether another client received the same data"
)


log = logging.getLogger(__name__)


class PendingTakes:
    """This node's role as an origin node: it tracks its clients' pops and GETDELs, and answers their prepares."""

    def __init__(self, node: NodeContext, take_records: TakeRecords) -> None:
        self._node = node
        self._take_records = take_records
        self._last_attempt_number = 0
        self._attempts: dict[OriginNode, TakeAttempt] = {}
        """The attempts in flight. Each has its own id, so a prepare for an earlier attempt is refused."""
        self._clients: dict[OriginNode, HasClientLeft] = {}
        """For each request that `guard_pop` has registered, a function that is True once its client has left."""
        dispatch = node.peers.dispatch
        dispatch.register({TakePrepare: self._on_prepare, TakePrepareReply: dispatch.on_reply})

    def guard_pop(
        self, request: ChangeElements, reply: PutReply, has_left: HasClientLeft
    ) -> tuple[ChangeElements, PutReply]:
        """Register `has_left` for a pop or GETDEL, so that nothing is taken after its client disconnects.

        The returned request carries an id in `origin_node`. For each attempt, `open` uses that id to look up
        `has_left`.
        """
        if not self._needs_prepare(request):
            return request, reply
        ticket = self._new_attempt_id()
        self._clients[ticket] = has_left

        def close(result: PutResult | Failure) -> None:
            del self._clients[ticket]
            reply(result)

        return replace(request, origin_node=ticket), close

    def open(self, asked: ChangeElements, reply: PutReply, limit: Limit) -> tuple[ChangeElements, PutReply]:
        """Begin an attempt at a pop or GETDEL, unless the request `asked` already belongs to one. Returns the request
        with the attempt's id, and a `reply` that tries to resolve an unknown outcome."""
        if asked.origin_node in self._attempts or not self._needs_prepare(asked):
            return asked, reply
        has_left = (lambda: False) if asked.origin_node is None else self._clients.get(asked.origin_node)
        if has_left is None:  # The client was already answered. No attempt is registered, so nothing can be taken.
            return asked, reply
        node, origin_node = self._node, self._new_attempt_id()
        request = replace(asked, origin_node=origin_node)
        limit.may_extend = False  # `_recover_failed_attempt` finds the outcome instead.
        attempt = self._attempts[origin_node] = TakeAttempt(
            request, has_left, node.ports.clock.monotonic_ms(), node.view.ring
        )

        def close(result: PutResult | Failure) -> None:
            del self._attempts[origin_node]
            if isinstance(result, PutResult):
                reply(result)
            else:
                run(self._recover_failed_attempt(attempt, result, asked, limit), reply)

        return request, close

    async def _recover_failed_attempt(
        self, attempt: TakeAttempt, failure: Failure, asked: ChangeElements, limit: Limit
    ) -> PutResult | Failure:
        """Handle a failed attempt whose outcome may be unknown. If the coordinator has announced no data to remove,
        retry the request. Otherwise find out which data it removed.
        """
        node, prepared = self._node, attempt.prepared
        if failure.kind != "unknown" and (prepared is None or failure.code is not Code.KEEPS_CHANGING):
            return failure
        if prepared is None:
            if asked.timeout_ms or limit.left_ms() < limit.waited_ms() / 2:
                return Failure("unavailable", _NOTHING_REMOVED_TEXT, failure.missing)
            await pause(node.ports, _RETRY_PAUSE_MS)
            return await Wait[PutResult | Failure](partial(node.route_put, asked, limit=limit))
        node.ports.count("takes_in_doubt")
        result = await InDoubtTake(node, self._take_records, attempt).resolve()
        if result is None:
            log.error("could not learn the outcome of a pop or GETDEL of %r; its error has the data", asked.key[:128])
            result = _UNRESOLVED_FAILURE
        if isinstance(result, Failure) and result.kind == "unknown":
            # Put the data into the error, which even a client that has closed its sending side can still read.
            return replace(result, taken=_taken_data(asked.changes, prepared.outcomes))
        return result

    def _needs_prepare(self, request: ChangeElements) -> bool:
        return takes_data(request.changes) and not self._node.view.bucket(request.bucket).uses_consensus

    def _new_attempt_id(self) -> OriginNode:
        self._last_attempt_number += 1
        return OriginNode(self._node.ports.number, self._node.storage.epochs.born, self._last_attempt_number)

    def can_resolve(self, request: WriteEnvelope) -> bool:
        """True if this node can learn the outcome of the pop or GETDEL `request` without its coordinator."""
        return request.origin_node in self._attempts

    def accept(self, origin_node: OriginNode, prepared: PreparedTake) -> bool:
        """Record the data that the coordinator is about to remove. Returns False if the client already has its reply or
        has disconnected, in which case nothing may be removed.
        """
        attempt = self._attempts.get(origin_node)
        if attempt is None or attempt.has_left():
            return False
        attempt.prepared = prepared
        return True

    def _on_prepare(self, member: int, message: TakePrepare, age_ms: float) -> None:
        if any(origin_node.member != self._node.ports.number for origin_node, _ in message.takes):
            raise PeerError("a peer sent a prepare message for a pop that belongs to another node")
        if len(message.versions) != len(message.takes):
            raise PeerError("a peer sent a prepare message for a pop without the versions to remove")
        sides = [tuple(side) for side in message.sides]
        accepted = [
            origin_node
            for (origin_node, outcomes), take in zip(message.takes, message.versions, strict=True)
            if self.accept(origin_node, PreparedTake(outcomes, take, sides))
        ]
        self._node.peers.send(member, TakePrepareReply(message.id, accepted))


def _taken_data(changes: tuple[Change, ...], outcomes: tuple[Outcome, ...]) -> tuple[bytes, ...]:
    """The data for `Failure.taken`: the value, the members, or each member followed by its score."""
    if changes[0].action == EXCHANGE:
        return (outcomes[0],) if isinstance(outcomes[0], bytes) else ()
    taken: list[bytes] = []
    for change, outcome in zip(changes, outcomes, strict=False):
        if outcome:
            taken.append(change.name[1:])
        if isinstance(outcome, bytes) and len(outcome) == 8:
            taken.append(repr(decode_score(outcome)).removesuffix(".0").encode())
    return tuple(taken)
