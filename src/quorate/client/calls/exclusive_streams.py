"""The asynchronous client's exclusive connections (`exclusive`).

One `gather` can start thousands of pops, so calls wait in turn for a connection. Those that block have a separate
limit, and never delay the others.

A task can be cancelled while its item is under way. So a cancelled pop keeps its connection until the node has ended
the pop, and pushes the item back if one arrives.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from quorate.base.errors import Unavailable
from quorate.base.limits import (
    BLOCKED_CALLS_MAX,
    CALL_WAITING_MAX_MS,
    SOCKETS_PER_NODE_MAX,
    TLS_PATIENCE_MS,
    WITHDRAWAL_WAIT_MS,
)
from quorate.client.calls.exclusive import ExclusiveConnections, OwnerSession
from quorate.client.connections.handshake import Handshake
from quorate.client.connections.liveness import LivenessChecks
from quorate.client.connections.opening import open_connection
from quorate.client.connections.reset import withdraw_pop
from quorate.client.connections.streams import Connection, StreamNode, Traffic, now_ms
from quorate.client.policy.retries import RetryBudget, awaits_live_node
from quorate.client.policy.window import CLOSED
from quorate.client.wire.protocol import AttemptFailure, Command, FailureKind, ListPop, Reply


class ExclusiveStreams(ExclusiveConnections[StreamNode]):
    def __init__(self, budget: RetryBudget, new_handshake: Callable[[], Handshake]) -> None:
        super().__init__(budget, asyncio.sleep)
        self._traffic = Traffic()
        """Separate from the session's, so that blocked calls do not count as in flight there."""
        self._liveness = LivenessChecks(self._traffic, new_handshake)
        self._blocking_slots = asyncio.Semaphore(BLOCKED_CALLS_MAX)
        self._nonblocking_slots = asyncio.Semaphore(SOCKETS_PER_NODE_MAX)
        self._withdrawals: set[asyncio.Task[None]] = set()

    def can_wait(self) -> bool:
        return not self._blocking_slots.locked()

    async def run(
        self, session: OwnerSession[StreamNode], command: Command, bucket: bytes, total_ms: float, wait_ms: float
    ) -> Reply:
        slots = self._blocking_slots if wait_ms else self._nonblocking_slots
        try:
            async with asyncio.timeout(CALL_WAITING_MAX_MS / 1000 if slots.locked() else None):
                await slots.acquire()
        except TimeoutError:
            raise Unavailable(
                f"{command.verb} was not done: the client's connections for pops were in use for "
                f"{CALL_WAITING_MAX_MS} ms. Start fewer at a time"
            ) from None
        try:
            return await super().run(session, command, bucket, total_ms, wait_ms)
        finally:
            slots.release()

    async def _exchange(
        self,
        private: StreamNode,
        command: Command,
        attempt_ms: float,
        session: OwnerSession[StreamNode],
        remaining_ms: float,
    ) -> Reply:
        deadline_ms = now_ms() + (remaining_ms if command.is_sent_once() else min(attempt_ms, remaining_ms))
        if not private.connections:
            handshake = session.handshake()
            connect_ms = private.connect_ms(attempt_ms if handshake.tls is None else max(attempt_ms, TLS_PATIENCE_MS))
            connect_ms = min(connect_ms, remaining_ms)
            if (failure := await open_connection(private, self._traffic, handshake, connect_ms)) is not None:
                return failure
        if self._is_closed:
            return AttemptFailure(FailureKind.NOT_SENT, CLOSED)
        now = now_ms()
        if (reply_ms := deadline_ms - now) <= 0:
            return AttemptFailure(FailureKind.NOT_SENT, "connecting used up the time limit")
        connection, payload = private.connections[0], command.payload(reply_ms, now)
        if awaits_live_node(command):
            answer = self._liveness.send(connection, payload, reply_ms, now)
        else:
            answer = connection.send(payload, reply_ms, now)
        if not isinstance(command, ListPop):
            return await answer
        try:
            return await asyncio.shield(answer)
        except asyncio.CancelledError:
            private.renew()  # The connection now stays open until `answer` is done.
            withdrawal = asyncio.create_task(_withdraw(command, connection, answer))
            self._withdrawals.add(withdrawal)
            withdrawal.add_done_callback(self._withdrawals.discard)
            await asyncio.wait([withdrawal], timeout=WITHDRAWAL_WAIT_MS / 1000)
            raise

    async def finish_withdrawals(self, timeout_ms: float) -> None:
        """Wait until the cancelled pops have pushed their items back."""
        if self._lent:
            await asyncio.sleep(0)  # A task that has just been cancelled has yet to run.
        if self._withdrawals:
            await asyncio.wait(self._withdrawals, timeout=timeout_ms / 1000)

    def _disconnect(self, private: StreamNode) -> None:
        for connection in list(private.connections):
            connection.abort(FailureKind.LOST, CLOSED)

    def close(self) -> None:
        super().close()
        self._liveness.close()
        for connection in list(self._traffic.connections):
            connection.abort(FailureKind.LOST, CLOSED)
        self._traffic.forget()


async def _withdraw(pop: ListPop, connection: Connection, answer: asyncio.Future[Reply]) -> None:
    if not answer.done():
        withdraw_pop(connection.fileno())
    pop.late_reply = await answer
    await pop.undo()
