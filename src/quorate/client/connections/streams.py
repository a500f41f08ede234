"""Connections of the asynchronous client: many requests at once on each, answered in order.

The hot path. A request costs one future and one tuple; what is sent within one turn of the loop leaves in one write;
time limits are kept, and silent nodes noticed, by one sweep over everything in flight, not by a timer per request.

Invariants:
- replies come in the order of the requests, so a request whose caller has gone keeps its place until its reply came,
  and the number in flight counts it;
- every request gets exactly one answer: a reply, or an `AttemptFailure` that says whether it had left;
- a connection that owes a reply for `CONNECTION_SILENCE_MS` past its time limit is closed;
- so is one in whose midst a signal handler raised: which reply is whose could not be told any more.

Rejected: `asyncio.wait_for` per request (a timer handle and several calls each), and streams with their buffers
between transport and parser.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections import deque
from contextlib import suppress
from time import monotonic
from typing import Final, cast

import hiredis

from quorate.base.limits import (
    CALLS_IN_FLIGHT_MAX,
    CLIENT_OUTPUT_BYTES_HIGH,
    CLIENT_OUTPUT_BYTES_LOW,
    CONNECTION_SILENCE_MS,
    HELD_UP_AFTER_MS,
    NODE_SILENT_AFTER_MS,
    REPLY_BYTES_MAX,
)
from quorate.client.connections.call_queue import CallQueue
from quorate.client.policy.routing import Node
from quorate.client.wire.protocol import AttemptFailure, FailureKind, Reply, sent_at

_SWEEP_INTERVAL_S: Final = 0.01
_SWEEP_MISSED_MS: Final = 1_000
LONG_TURN_MS: Final = 30
"""A sweep that comes so long after it was planned, or a request that leaves so late, was held up by a busy loop."""


def now_ms() -> float:
    """Monotonic milliseconds; finer than the loop's own time, which uvloop keeps in whole ones."""
    return monotonic() * 1000.0


class Traffic:
    """Everything in flight over all connections of a session: its number, its bound, and its time limits."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.inherited = False
        """This is a forked child of the process that made it; nothing here may be used."""
        self.in_flight = 0
        self.connecting = 0
        """Calls that wait for a connection; then they will be in flight."""
        self.connections: dict[Connection, None] = {}
        """In the order of their making."""
        self.queue = CallQueue()
        """Calls that wait for room among those in flight."""
        self.sweep_planned = False
        self._planned_ms = 0.0
        self._excused = False
        """The last sweep came late, and has ended nothing."""
        self.plain = isinstance(self.loop, asyncio.BaseEventLoop)
        """The loop is one of asyncio's own, so `check_run` is needed."""
        self._run: object = None
        for other in list(_traffics):
            if other.loop.is_closed():
                other.abandon()
        _traffics[self] = None

    def abandon(self) -> None:
        """Close the sockets without their transports, which cannot be used: their loop is closed, or the parent's.

        To close the transport of a parent's socket would take it out of the parent's selector, which a child shares. So
        something else is put in the socket's place.
        """
        self.forget()
        nowhere = os.open(os.devnull, os.O_RDWR)
        for connection in self.connections:
            with suppress(OSError):
                os.dup2(nowhere, connection.fileno(), inheritable=False)
        os.close(nowhere)

    def forget(self) -> None:
        """Everything is closed."""
        _traffics.pop(self, None)

    async def room(self, timeout_ms: float, retry: bool = True) -> str:
        """Wait in the queue until another request may leave; gives the reason if it never may."""
        turn: asyncio.Future[str] = self.loop.create_future()
        self.queue.join(turn, now_ms(), timeout_ms, retry)
        if self.in_flight < CALLS_IN_FLIGHT_MAX and len(self.queue.calls) == 1:
            self.loop.call_soon(self.admit)
        self.watch()
        try:
            return await turn
        except BaseException:
            turn.cancel()
            self.admit()
            raise

    def admit(self) -> None:
        """Admit queued calls while there is room. If one of them sends nothing, the next sweep fills its place."""
        if self.queue.calls:
            self.queue.let_in(CALLS_IN_FLIGHT_MAX - self.in_flight - self.connecting, now_ms())

    def check_run(self) -> None:
        """Trust no connection that owes replies since before the loop was stopped and run again.

        asyncio's own loops forget what they have just read, or how much they have just written, when a signal handler
        raises `KeyboardInterrupt` there. The next reply would then be taken for that of another request.
        """
        run = sys.get_asyncgen_hooks().firstiter  # A new object each time the loop is run.
        if run is not self._run:
            self._run = run
            for connection in list(self.connections):
                if connection.pending:
                    connection.abort(FailureKind.LOST, "the event loop was stopped")

    def watch(self) -> None:
        """Keep time limits for as long as something is in flight or waits."""
        if not self.sweep_planned:
            self.sweep_planned = True
            self._planned_ms = now_ms()
            self.loop.call_later(_SWEEP_INTERVAL_S, self._sweep, self._planned_ms)

    def count(self) -> None:
        """Recount the requests in flight."""
        self.in_flight = 0
        for connection in self.connections:
            connection.node.in_flight = 0
        for connection in self.connections:
            connection.node.in_flight += len(connection.pending)
            self.in_flight += len(connection.pending)
        self.admit()

    def check(self, now: float) -> None:
        """Put right what a signal handler that raised may have prevented: the count, and the next sweep."""
        self.count()
        if (self.in_flight or self.queue.calls) and now - self._planned_ms > _SWEEP_MISSED_MS:
            self.sweep_planned = False
            self.watch()

    def _sweep(self, planned_ms: float) -> None:
        self.sweep_planned = False
        now = now_ms()
        late = now - planned_ms > LONG_TURN_MS
        if late:
            self.queue.moved_ms = now
        # Replies that arrived during a long turn of the loop may still be unread, so no call times out yet.
        self._excused = late and not self._excused
        for connection in list(self.connections):
            connection.flush()
            if not self._excused:
                connection.expire(now)
                connection.note_silence(now)
        self.admit()
        if not self._excused:
            self.queue.give_up(now)
        if self.in_flight or self.queue.calls:
            self.watch()


_traffics: Final[dict[Traffic, None]] = {}
"""Of this process, for a child to abandon."""


def _forked() -> None:
    for traffic in list(_traffics):
        traffic.inherited = True
        traffic.abandon()


os.register_at_fork(after_in_child=_forked)


class StreamNode(Node):
    """A node and the connections to it."""

    __slots__ = ("connections", "grow_at_ms", "heard_ms", "opening", "retired")

    def __init__(self, address: str) -> None:
        super().__init__(address)
        self.connections: list[Connection] = []
        self.grow_at_ms = 0.0
        """Not before this moment is another connection opened beside those there are."""
        self.heard_ms = 0.0
        """When anything last came over any of the connections."""
        self.opening: asyncio.Task[AttemptFailure | None] | None = None
        self.retired = False
        """It takes no more requests, for it is no member any more."""

    def retire(self) -> None:
        """The node is no member any more: what it owes it may still answer, and then its connections are closed."""
        self.retired = True
        if self.opening is not None:
            self.opening.cancel()
        self.renew()

    def renew(self) -> None:
        """Send nothing more over the present connections; each closes once it has answered what it owes."""
        connections, self.connections = self.connections, []
        for connection in connections:
            connection.end()

    def best_connection(self, now: float) -> Connection | None:
        """The connection for the next request; None if there is none that takes another.

        The first one as long as its replies come: what one connection carries, one system call carries. Replies are in
        order, so one that is late holds up all behind it; then another connection is better.
        """
        best: Connection | None = None
        for connection in self.connections:
            if not connection.blocked and len(connection.pending) < CALLS_IN_FLIGHT_MAX:
                if not connection.held_up(now):
                    return connection
                if best is None or len(connection.pending) < len(best.pending):
                    best = connection
        return best


Pending = tuple["asyncio.Future[Reply]", float, float]
"""(future, sent, given up), both monotonic milliseconds."""


class Connection:
    """One connection to a node. Has what `asyncio.Protocol` asks for, and is none by name (see `quorate._compiled`)."""

    def __init__(self, node: StreamNode, traffic: Traffic) -> None:
        self.node = node
        self.pending: deque[Pending] = deque()
        self.blocked = False
        """The socket takes no more for now."""
        self.ending = False
        """Nothing more is sent here; it is closed with the last reply that it owes."""
        self._traffic = traffic
        self._loop = traffic.loop
        self._out: list[bytes] = []
        self._out_since_ms = 0.0
        self._reader = hiredis.Reader()
        self._transport: asyncio.Transport | None = None
        self._unfinished_bytes = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(CLIENT_OUTPUT_BYTES_HIGH, CLIENT_OUTPUT_BYTES_LOW)
        self._traffic.connections[self] = None

    def fileno(self) -> int:
        """Of the socket; -1 if there is none any more."""
        found = None if self._transport is None else self._transport.get_extra_info("socket")
        return -1 if found is None else int(found.fileno())

    def send(self, payload: bytes, attempt_ms: float, now: float) -> asyncio.Future[Reply]:
        """Send at the end of this turn of the loop; the future gets the reply, or an `AttemptFailure`."""
        traffic = self._traffic
        if traffic.plain:
            traffic.check_run()
        try:
            future: asyncio.Future[Reply] = self._loop.create_future()
            if self.blocked:  # Since a moment ago, or the connection would not have been chosen.
                future.set_result(AttemptFailure(FailureKind.NOT_SENT, "the connection was closed"))
                return future
            self.pending.append((future, now, now + attempt_ms))
            self.node.in_flight += 1
            traffic.in_flight += 1
            if not traffic.sweep_planned:
                traffic.watch()
            if not self._out:
                self._out_since_ms = now
                self._loop.call_soon(self.flush)
            self._out.append(payload)
            return future
        except BaseException:
            self._interrupted()
            raise

    def held_up(self, now: float) -> bool:
        """Is the oldest request here waiting so long that whatever is sent now would wait behind it?"""
        return bool(self.pending) and now - self.pending[0][1] - self.node.distance_ms > HELD_UP_AFTER_MS

    def flush(self) -> None:
        """Write what was sent."""
        try:
            if self._out and now_ms() - self._out_since_ms > LONG_TURN_MS:
                self._date_anew()
            out, self._out = self._out, []
            if self._transport is not None and out:
                self._transport.write(b"".join(out) if len(out) > 1 else out[0])
        except BaseException:
            self._interrupted()
            raise

    def _date_anew(self) -> None:
        """The time limits of what leaves now begin now: until here the loop was busy, perhaps with starting calls."""
        now, pending = now_ms(), self.pending
        for index in range(len(pending) - len(self._out), len(pending)):
            future, sent, given_up = pending[index]
            pending[index] = (future, now, now + given_up - sent)
        self._out = [sent_at(payload, now) for payload in self._out]

    def data_received(self, data: bytes) -> None:
        node, pending, next_reply = self.node, self.pending, self._reader.gets
        if self._traffic.plain:
            self._traffic.check_run()
        now = monotonic() * 1000.0
        node.heard_ms = now
        node.silent_ms = 0.0
        answered = 0
        try:
            self._reader.feed(data)
            while (reply := next_reply()) is not False:
                future, sent, _ = pending[0]
                if not future.done():
                    future.set_result(reply)
                pending.popleft()
                answered += 1
                node.observe(now - sent)
            if answered:
                self._unfinished_bytes = 0
                self._count_answered(answered)
                if self.ending and not pending:
                    self.end()
            else:
                self._unfinished_bytes += len(data)
                if self._unfinished_bytes > REPLY_BYTES_MAX:
                    self.abort(FailureKind.MALFORMED, f"a reply of more than {REPLY_BYTES_MAX} bytes")
        except (hiredis.ProtocolError, MemoryError, IndexError) as error:
            self._count_answered(answered)
            self.abort(FailureKind.MALFORMED, f"the node does not speak RESP as it should: {error}")
        except BaseException:
            self._interrupted()
            raise

    def _interrupted(self) -> None:
        """A signal handler raised during this step: close the connection, and recount the requests in flight."""
        self.abort(FailureKind.LOST, "a signal handler interrupted the client")
        self.node.in_flight = 0
        self._traffic.count()

    def _count_answered(self, answered: int) -> None:
        self.node.in_flight -= answered
        traffic = self._traffic
        traffic.in_flight -= answered
        if answered and traffic.queue.calls:
            traffic.admit()

    def expire(self, now: float) -> None:
        """Answer those whose time is up; close the connection if it is silent for too long."""
        for future, sent, given_up in self.pending:
            if given_up <= now:
                if now - given_up > CONNECTION_SILENCE_MS:
                    self.abort(FailureKind.LOST, "the node stopped answering")
                    return
                if not future.done():
                    message = f"no answer within {given_up - sent:.0f} ms"
                    future.set_result(AttemptFailure(FailureKind.TIMED_OUT, message))

    def note_silence(self, now: float) -> None:
        """Record how long the node has been silent, if the oldest request here has waited all that time.

        The round trip does not count as silence.
        """
        if self.pending:
            silent_ms = now - max(self.pending[0][1], self.node.heard_ms) - self.node.distance_ms
            if silent_ms >= NODE_SILENT_AFTER_MS:
                self.node.silent_ms = max(silent_ms, self.node.silent_ms)

    def eof_received(self) -> None:
        """Nothing more comes; the loop closes the connection."""

    def pause_writing(self) -> None:
        self.blocked = True

    def resume_writing(self) -> None:
        self.blocked = False
        self._traffic.admit()

    def connection_lost(self, exception: Exception | None) -> None:
        self._fail(FailureKind.LOST, f"the connection was lost ({exception or 'closed by the node'})")

    def end(self) -> None:
        """Close once every reply that is owed has come; a node that stops answering is closed as any other."""
        self.ending = True
        if not self.pending:
            self.abort(FailureKind.LOST, "the node left the cluster")

    def abort(self, kind: FailureKind, message: str) -> None:
        """Close immediately. All requests in flight fail with `kind`."""
        if self._transport is not None:
            self._transport.abort()
        self._fail(kind, message)

    def _fail(self, kind: FailureKind, message: str) -> None:
        """Fail what is in flight. What had not yet left for the socket fails as certainly not done."""
        self.blocked = True
        self.node.silent_ms = 0.0
        self._traffic.connections.pop(self, None)
        if self in self.node.connections:
            self.node.connections.remove(self)
        pending, self.pending = self.pending, deque()
        unsent = len(self._out)
        self._out = []
        for index, (future, _, _) in enumerate(pending):
            if not future.done():
                left = index < len(pending) - unsent
                future.set_result(AttemptFailure(kind if left else FailureKind.NOT_SENT, message))
        self._count_answered(len(pending))
