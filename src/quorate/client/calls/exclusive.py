"""Runs a command on a connection that carries no other, for pops and for reads that wait.

A waiting command would hold up the others on a shared connection. And closing the connection is the only way to
withdraw a pop: the node then puts its element back.

Each such connection belongs to a *private copy* of a node. So the router never takes a wait for latency or silence, and
waiting calls leave the client's other connections free. The retry policy is that of all other calls.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from quorate.base.limits import BLOCKED_CALLS_MAX
from quorate.client.connections.handshake import Handshake
from quorate.client.connections.sockets import SocketNode, now_ms
from quorate.client.policy.retries import Operation, RetryBudget
from quorate.client.policy.routing import Node, Router
from quorate.client.policy.window import CLOSED
from quorate.client.wire.protocol import AttemptFailure, Command, Reply

_SPARES_MAX: Final = BLOCKED_CALLS_MAX


class OwnerSession[NodeT: Node](Protocol):
    """The session of either client. It is passed to each call, because a cycle would delay its collection."""

    router: Router[NodeT]

    def handshake(self) -> Handshake: ...

    def wake_housekeeping(self) -> None: ...


class ExclusiveConnections[NodeT: Node](ABC):
    """The exclusive connections of one session. Safe for threads, without locks, as `connections.sockets` is."""

    def __init__(self, budget: RetryBudget, sleep: Callable[[float], Awaitable[None]]) -> None:
        self._sleep = sleep
        self._budget = budget
        self._spares: dict[NodeT, bool] = {}
        """The private copies that no call uses, as an ordered set with the oldest first."""
        self._lent: set[NodeT] = set()
        self._is_closed = False

    @abstractmethod
    async def _exchange(
        self, private: NodeT, command: Command, attempt_ms: float, session: OwnerSession[NodeT], remaining_ms: float
    ) -> Reply:
        """Make one attempt, as `SocketNode.exchange` does."""

    @abstractmethod
    def _disconnect(self, private: NodeT) -> None: ...

    async def run(
        self, session: OwnerSession[NodeT], command: Command, bucket: bytes, total_ms: float, wait_ms: float
    ) -> Reply:
        """Run `command` with retries. The node may wait for `wait_ms`, which does not count towards `total_ms`."""
        self._budget.calls += 1
        operation = Operation(session.router, self._budget, command, bucket, total_ms, now_ms())
        wait_left_ms = wait_ms
        while not self._is_closed:
            began_ms = now_ms()
            node, limit_ms = operation.next(began_ms)
            if node is None:
                await self._sleep(limit_ms / 1000)
                continue
            reply = await self._attempt(session, node, command, limit_ms, operation.remaining_ms(began_ms), wait_ms)
            if command.accepts(reply):
                operation.succeeded(node)
                return reply
            waited_ms = min(wait_left_ms, now_ms() - began_ms)
            wait_left_ms -= waited_ms
            command.waited_ms += waited_ms
            try:
                operation.failed(node, reply, limit_ms, now_ms())
            finally:
                if not self._is_closed:
                    session.wake_housekeeping()
        raise operation.abandonment_error(CLOSED)

    async def _attempt(
        self,
        session: OwnerSession[NodeT],
        node: NodeT,
        command: Command,
        limit_ms: float,
        remaining_ms: float,
        wait_ms: float,
    ) -> Reply:
        if (denial := node.recent_denial(now_ms())) is not None:
            return denial
        private = self._borrow(node, session.router)
        attempt_ms = limit_ms if command.is_sent_once() else limit_ms + wait_ms
        is_reusable, wait_ends_ms = False, now_ms() + wait_ms
        try:
            reply = await self._exchange(private, command, attempt_ms, session, remaining_ms + wait_ms)
            # A node that stops ends a wait early, and then closes the connection, which would cut off the next pop.
            is_reusable = not (isinstance(reply, AttemptFailure) or (reply is None and now_ms() < wait_ends_ms))
        finally:
            self._give_back(private, is_reusable)
        if private.denied_at_ms > node.denied_at_ms:
            node.handshake_ended(private.denial, private.denied_at_ms)
        return reply

    def _borrow(self, node: NodeT, router: Router[NodeT]) -> NodeT:
        for private in reversed(list(self._spares)):
            if private.address == node.address and self._spares.pop(private, False):
                break
        else:
            private = router.make_node(node.address)
            private.distance_ms = node.distance_ms
        self._lent.add(private)
        return private

    def _give_back(self, private: NodeT, is_reusable: bool) -> None:
        self._lent.discard(private)
        if not is_reusable:
            self._disconnect(private)
            return
        self._spares[private] = True
        if self._is_closed or len(self._spares) > _SPARES_MAX:
            self._trim_spares(0 if self._is_closed else _SPARES_MAX)

    def _trim_spares(self, kept: int) -> None:
        for private in list(self._spares)[::-1][kept:]:
            if self._spares.pop(private, False):
                self._disconnect(private)

    def close(self) -> None:
        self._is_closed = True
        self._trim_spares(0)


class ExclusiveSockets(ExclusiveConnections[SocketNode]):
    """The synchronous client's form. It has one connection for each waiting thread."""

    async def _exchange(
        self,
        private: SocketNode,
        command: Command,
        attempt_ms: float,
        session: OwnerSession[SocketNode],
        remaining_ms: float,
    ) -> Reply:
        return private.exchange(command, attempt_ms, session.handshake, remaining_ms)

    def _disconnect(self, private: SocketNode) -> None:
        private.close()

    def close_inherited(self) -> None:
        """Close a forked child's copies of the sockets, which would keep the parent's pops from being withdrawn."""
        for private in (*self._spares, *self._lent):
            private.close_inherited()
