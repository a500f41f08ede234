"""Connections of the asynchronous client. Each pipelines many requests, which the node answers in order.

This is the hot path. A request costs one future and one tuple, and all requests of one loop iteration leave in one
write. Instead of a timer for each request, a periodic *sweep* enforces time limits and notices silent nodes.

Invariants:
- A request that is cancelled before it is written is never sent. If it is cancelled later, it keeps its place until
  its reply arrives, and counts as in flight until then.
- Every request gets exactly one answer: a reply, or an `AttemptFailure` that says whether it was sent.
- A connection is closed if a reply is overdue by `CONNECTION_SILENCE_MS`.
- A connection is closed if a signal handler raises in its code, because replies could no longer be matched to requests.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections import deque
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Final, cast

import hiredis

from quorate.base.limits import (
    CALL_WAITING_MAX_MS,
    CALLS_IN_FLIGHT_MAX,
    CALLS_WAITING_MAX,
    CLIENT_OUTPUT_BYTES_HIGH,
    CLIENT_OUTPUT_BYTES_LOW,
    CONNECTION_SILENCE_MS,
    HELD_UP_AFTER_MS,
    NODE_SILENT_AFTER_MS,
    REPLY_BYTES_MAX,
)
from quorate.client.connections.reset import reset_on_close
from quorate.client.policy.routing import Node
from quorate.client.policy.window import CLOSED, FULL, ByteWindow, QueueOrder
from quorate.client.wire.protocol import (
    LARGE_BYTES,
    AttemptFailure,
    FailureKind,
    Reply,
    describe_invalid_reply,
    sent_at,
)

_SWEEP_INTERVAL_S: Final = 0.01
_SWEEP_OVERDUE_MS: Final = 1_000
LONG_ITERATION_MS: Final = 30
"""If the periodic timeout check or a socket write is delayed by more than this, the event loop was busy, and the node
is not to blame."""


def now_ms() -> float:
    """Return the monotonic time in milliseconds. uvloop's own clock has only whole milliseconds."""
    return monotonic() * 1000.0


class QueuedCall:
    """A queued call. Its future resolves to "" when the call may proceed, or to the reason why it has failed."""

    __slots__ = ("admission", "is_retry", "patience_ms", "since_ms", "until_ms")

    def __init__(self, admission: asyncio.Future[str], since_ms: float, patience_ms: float, is_retry: bool) -> None:
        self.admission = admission
        self.since_ms = since_ms
        self.patience_ms = patience_ms
        """How long the call may wait while the queue does not move."""
        self.is_retry = is_retry
        self.until_ms = since_ms + (patience_ms if is_retry else CALL_WAITING_MAX_MS)
        """The time at which the call gives up, even if the queue is moving."""

    def timeout_at_ms(self, moved_ms: float) -> float:
        """Return the time at which this call times out, if the queue last moved at `moved_ms`."""
        return min(self.until_ms, max(self.since_ms, moved_ms) + self.patience_ms)


class CallQueue:
    """The calls that cannot be sent yet, because too many are in flight. Retries go first, because their time limit has
    already started.

    A program may start ten thousand calls at once, and their waiting time then reveals nothing about the cluster. So a
    call's time limit starts when it leaves the queue. A queued call fails only if the queue has not moved for its whole
    time limit, or after `CALL_WAITING_MAX_MS`. The queue has no timers: the sweep calls `fail_overdue`.
    """

    def __init__(self) -> None:
        self.calls: deque[QueuedCall] = deque()
        self.moved_ms = 0.0
        """When the queue last moved: a call was admitted, or the event loop was too busy to admit one."""
        self._earliest_timeout_ms = inf
        """No queued call times out before this time, so `fail_overdue` can skip its search until then."""
        self.order = QueueOrder()

    def join(self, admission: asyncio.Future[str], now_ms: float, patience_ms: float, retry: bool) -> None:
        """Add a call at the end of the queue, or at the front if it is a `retry`, which waits at most `patience_ms`."""
        if len(self.calls) >= CALLS_WAITING_MAX:
            admission.set_result(FULL)
            return
        waiting = QueuedCall(admission, now_ms, patience_ms, retry)
        if retry:
            self.calls.appendleft(waiting)
        else:
            self.calls.append(waiting)
        self._earliest_timeout_ms = min(self._earliest_timeout_ms, waiting.timeout_at_ms(self.moved_ms))

    def admit_waiting(self, room: int, now_ms: float) -> None:
        while room > 0 and self.calls:
            admission = (self.calls.popleft() if self._is_oldest_next(now_ms) else self.calls.pop()).admission
            if not admission.done():
                admission.set_result("")
                self.moved_ms = now_ms
                room -= 1

    def _is_oldest_next(self, now_ms: float) -> bool:
        oldest = self.calls[0]
        return oldest.is_retry or oldest.admission.done() or self.order.is_oldest_next(oldest.since_ms, now_ms)

    def fail_overdue(self, now_ms: float) -> None:
        """Fail the calls that have waited too long."""
        if now_ms < self._earliest_timeout_ms:
            return
        left: deque[QueuedCall] = deque()
        self._earliest_timeout_ms = inf
        for waiting in self.calls:
            gives_up_ms = waiting.timeout_at_ms(self.moved_ms)
            if waiting.admission.done():
                continue  # The caller has cancelled this call.
            if gives_up_ms > now_ms:
                left.append(waiting)
                self._earliest_timeout_ms = min(self._earliest_timeout_ms, gives_up_ms)
            else:
                waited_ms = now_ms - waiting.since_ms
                waiting.admission.set_result(f"the client had too many calls in flight for {waited_ms:.0f} ms")
        self.calls = left

    def close(self) -> None:
        """Fail all queued calls, because the client is being closed."""
        while self.calls:
            admission = self.calls.popleft().admission
            if not admission.done():
                admission.set_result(CLOSED)


class Traffic:
    """Counts and limits the requests in flight on all connections of a session, and enforces their time limits."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.inherited = False
        """True in a forked child, which must not use the parent's connections."""
        self.in_flight = 0
        self.connecting = 0
        """The number of calls that are waiting for a connection, and will then be in flight."""
        self.connections: dict[Connection, None] = {}
        """The open connections, as an ordered set with the oldest first."""
        self.queue = CallQueue()
        """The calls that wait because too many requests are in flight."""
        self.window = ByteWindow()
        self.sweep_planned = False
        self._sweep_scheduled_at_ms = 0.0
        self._sweep_was_delayed = False
        """True if the last sweep ran late because the event loop was busy, and therefore skipped the timeout checks."""
        self.plain = isinstance(self.loop, asyncio.BaseEventLoop)
        """True if the event loop is asyncio's own, not uvloop. Only such a loop needs `check_run`."""
        self._loop_run_marker: object = None
        for other in list(_all_traffic):
            if other.loop.is_closed():
                other.abandon()
        _all_traffic[self] = None

    def abandon(self) -> None:
        """Close the sockets without using their transports, whose event loop is closed or belongs to the parent
        process.

        Closing a transport would remove the socket from the selector that a child shares with its parent. So each
        socket's descriptor is overwritten instead.
        """
        self.forget()
        nowhere = os.open(os.devnull, os.O_RDWR)
        for connection in self.connections:
            with suppress(OSError):
                os.dup2(nowhere, connection.fileno(), inheritable=False)
        os.close(nowhere)

    def forget(self) -> None:
        """Unregister this object, after all its connections have been closed."""
        _all_traffic.pop(self, None)

    async def wait_for_room(self, timeout_ms: float, retry: bool = True) -> str:
        """Wait in the queue until another request may be sent. Return "" then, or the reason why the wait has
        failed."""
        admission: asyncio.Future[str] = self.loop.create_future()
        joined_ms = now_ms()
        self.queue.join(admission, joined_ms, timeout_ms, retry)
        if self.in_flight < CALLS_IN_FLIGHT_MAX and len(self.queue.calls) == 1:
            self.loop.call_soon(self.admit)
        self.watch()
        try:
            return await admission
        except BaseException:
            admission.cancel()
            self.queue.order.note_departure(now_ms() - joined_ms, now_ms())
            self.admit()
            raise

    def admit(self) -> None:
        """Admit queued calls up to the in-flight limit. If an admitted call sends nothing, the next sweep fills its
        place."""
        if self.queue.calls:
            self.queue.admit_waiting(CALLS_IN_FLIGHT_MAX - self.in_flight - self.connecting, now_ms())

    def check_run(self) -> None:
        """Close the connections that had requests in flight when the event loop was stopped and run again.

        asyncio's own loops can lose data if `KeyboardInterrupt` is raised during a read or write. A later reply would
        then be matched to the wrong request.
        """
        # asyncio installs a new hook each time that the loop is run, so the hook identifies the run.
        run = sys.get_asyncgen_hooks().firstiter
        if run is not self._loop_run_marker:
            self._loop_run_marker = run
            for connection in list(self.connections):
                if connection.pending:
                    connection.abort(FailureKind.LOST, "the event loop was stopped")

    def watch(self) -> None:
        """Schedule sweeps, which enforce time limits, for as long as any request is in flight or queued."""
        if not self.sweep_planned:
            self.sweep_planned = True
            self._sweep_scheduled_at_ms = now_ms()
            self.loop.call_later(_SWEEP_INTERVAL_S, self._sweep_timeouts, self._sweep_scheduled_at_ms)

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
        """Recount the requests and reschedule the sweep, in case an exception from a signal handler has skipped
        either."""
        self.count()
        if self._is_busy() and now - self._sweep_scheduled_at_ms > _SWEEP_OVERDUE_MS:
            self.sweep_planned = False
            self.watch()

    def _is_busy(self) -> bool:
        return bool(self.in_flight or self.queue.calls or self.window.waiting)

    def _sweep_timeouts(self, planned_ms: float) -> None:
        self.sweep_planned = False
        now = now_ms()
        late = now - planned_ms > LONG_ITERATION_MS
        if late:
            self.queue.moved_ms = now
            self.window.note_busy_loop(now - planned_ms, now)
        # After a long loop iteration, replies may have arrived but still be unread, so no call times out yet.
        self._sweep_was_delayed = late and not self._sweep_was_delayed
        for connection in list(self.connections):
            connection.flush()
            if not self._sweep_was_delayed:
                connection.expire(now)
                connection.note_silence(now)
        self.admit()
        if not self._sweep_was_delayed:
            self.queue.fail_overdue(now)
            self.window.fail_overdue(now)
        if self._is_busy():
            self.watch()


_all_traffic: Final[dict[Traffic, None]] = {}
"""All `Traffic` objects of this process, so that a forked child can abandon their sockets."""


def _on_fork() -> None:
    for traffic in list(_all_traffic):
        traffic.inherited = True
        traffic.abandon()


if hasattr(os, "register_at_fork"):  # Windows cannot fork.
    os.register_at_fork(after_in_child=_on_fork)


class StreamNode(Node):
    def __init__(self, address: str) -> None:
        super().__init__(address)
        self.connections: list[Connection] = []
        self.grow_at_ms = 0.0
        """The earliest time at which an additional connection to this node may be opened."""
        self.opening: asyncio.Task[AttemptFailure | None] | None = None
        self.retired = False
        """True if the node has left the cluster, and gets no more requests."""

    def retire(self) -> None:
        """Stop using a node that has left the cluster. Its connections close after their pending replies."""
        self.retired = True
        if self.opening is not None:
            self.opening.cancel()
        self.renew()

    def renew(self) -> None:
        """Stop using the current connections. Each closes after its pending replies."""
        connections, self.connections = self.connections, []
        for connection in connections:
            connection.end()

    def best_connection(self, now: float) -> Connection | None:
        """Return the connection for the next request, or None if none can take another.

        The first connection is preferred, because its requests share system calls. But replies come in order, so
        another connection is used while the first is waiting for a late reply.
        """
        best: Connection | None = None
        for connection in self.connections:
            if not connection.blocked and len(connection.pending) < CALLS_IN_FLIGHT_MAX:
                if not connection.is_delayed(now):
                    return connection
                if best is None or len(connection.pending) < len(best.pending):
                    best = connection
        return best


Pending = tuple["asyncio.Future[Reply]", float, float]
"""A request in flight: its future, its send time and its deadline, in monotonic milliseconds."""


class Connection:
    """One connection to a node. It acts as an `asyncio.Protocol`, but a compiled class cannot inherit from that."""

    def __init__(self, node: StreamNode, traffic: Traffic) -> None:
        self.node = node
        self.pending: deque[Pending] = deque()
        self.blocked = False
        """True while the socket's send buffer is full, and after the connection has closed."""
        self.ending = False
        """True if the connection takes no new requests, and will close after its last pending reply."""
        self.error: Exception | None = None
        """The error that has closed the connection, or the reply with which the node has refused it."""
        self._traffic = traffic
        self._loop = traffic.loop
        self._unsent_payloads: list[bytes] = []
        self._unsent_since_ms = 0.0
        self._reader = hiredis.Reader()
        self._transport: asyncio.Transport | None = None
        self._partial_reply_bytes = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(CLIENT_OUTPUT_BYTES_HIGH, CLIENT_OUTPUT_BYTES_LOW)
        self._traffic.connections[self] = None

    def fileno(self) -> int:
        """Return the socket's file descriptor, or -1 if it is closed."""
        found = None if self._transport is None else self._transport.get_extra_info("socket")
        return -1 if found is None else int(found.fileno())

    def send(self, payload: bytes, attempt_ms: float, now: float) -> asyncio.Future[Reply]:
        """Queue `payload` for the end of this loop iteration. The future gets the reply, or an `AttemptFailure`."""
        traffic = self._traffic
        if traffic.plain:
            traffic.check_run()
        try:
            future: asyncio.Future[Reply] = self._loop.create_future()
            if self.blocked:  # The connection has closed or filled up since it was chosen.
                future.set_result(AttemptFailure(FailureKind.NOT_SENT, "the connection is closed or full"))
                return future
            self.pending.append((future, now, now + attempt_ms))
            self.node.in_flight += 1
            traffic.in_flight += 1
            if not traffic.sweep_planned:
                traffic.watch()
            if not self._unsent_payloads:
                self._unsent_since_ms = now
                self._loop.call_soon(self.flush)
            self._unsent_payloads.append(payload)
            return future
        except BaseException:
            self._on_interrupt()
            raise

    def is_delayed(self, now: float) -> bool:
        """True if the oldest request here has waited so long that a new one should use another connection."""
        return bool(self.pending) and now - self.pending[0][1] - self.node.distance_ms > HELD_UP_AFTER_MS

    def flush(self) -> None:
        """Write all queued requests to the socket."""
        try:
            self._drop_cancelled()
            if self._unsent_payloads and now_ms() - self._unsent_since_ms > LONG_ITERATION_MS:
                self._restart_time_limits()
            out, self._unsent_payloads = self._unsent_payloads, []
            if self._transport is not None and out:
                self._transport.write(b"".join(out) if len(out) > 1 else out[0])
        except BaseException:
            self._on_interrupt()
            raise

    def _drop_cancelled(self) -> None:
        """Remove the queued requests whose callers have given up."""
        # Both queues end with the same requests, so one negative index finds a request in both.
        for index in range(-min(len(self._unsent_payloads), len(self.pending)), 0):
            if self.pending[index][0].done():
                del self.pending[index]
                del self._unsent_payloads[index]
                self._count_answered(1)

    def _restart_time_limits(self) -> None:
        """Restart the time limits of the queued requests, because a busy event loop has delayed their sending."""
        now, pending = now_ms(), self.pending
        for index in range(len(pending) - len(self._unsent_payloads), len(pending)):
            future, sent, given_up = pending[index]
            pending[index] = (future, now, now + given_up - sent)
        self._unsent_payloads = [sent_at(payload, now) for payload in self._unsent_payloads]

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
            if (size_bytes := (self._partial_reply_bytes + len(data)) // (answered or 1)) > LARGE_BYTES:
                self._traffic.window.note_arrival(size_bytes)
            if answered:
                self._partial_reply_bytes = 0
                self._count_answered(answered)
                if self.ending and not pending:
                    self.end()
            else:
                self._partial_reply_bytes += len(data)
                if self._partial_reply_bytes > REPLY_BYTES_MAX:
                    self.abort(FailureKind.MALFORMED, f"the reply exceeds the limit of {REPLY_BYTES_MAX} bytes")
        except (hiredis.ProtocolError, MemoryError, IndexError) as error:
            if isinstance(error, IndexError) and isinstance(reply, hiredis.ReplyError):
                self.error = reply
            self._count_answered(answered)
            self.abort(FailureKind.MALFORMED, describe_invalid_reply(error))
        except BaseException:
            self._on_interrupt()
            raise

    def _on_interrupt(self) -> None:
        """Recover from an exception that a signal handler has raised: close the connection, and recount the requests in
        flight."""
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
        """Fail the requests whose deadline has passed, and close the connection if it has been silent for too long."""
        for future, sent, given_up in self.pending:
            if given_up <= now:
                if now - given_up > CONNECTION_SILENCE_MS and not self._awaits_slow_reply(now):
                    self.abort(FailureKind.LOST, "the node stopped answering")
                    return
                if not future.done():
                    message = f"no answer within {given_up - sent:.0f} ms"
                    future.set_result(AttemptFailure(FailureKind.TIMED_OUT, message))
        if self.ending:
            self.end()

    def _awaits_slow_reply(self, now: float) -> bool:
        """True if the oldest request still has time, and the node is alive. Later replies wait behind that one."""
        return self.pending[0][2] > now and now - self.node.heard_ms < CONNECTION_SILENCE_MS

    def note_silence(self, now: float) -> None:
        """Record how long the oldest request on this connection has waited without any data from the node.

        The network's round-trip time is subtracted, because no reply can arrive sooner.
        """
        if self.pending:
            silent_ms = now - max(self.pending[0][1], self.node.heard_ms) - self.node.distance_ms
            if silent_ms >= NODE_SILENT_AFTER_MS:
                self.node.silent_ms = max(silent_ms, self.node.silent_ms)

    def eof_received(self) -> None:
        """Do nothing when the node closes its side, so that the event loop closes the connection."""

    def pause_writing(self) -> None:
        self.blocked = True

    def resume_writing(self) -> None:
        self.blocked = False
        self._traffic.admit()

    def connection_lost(self, exception: Exception | None) -> None:
        self.error = self.error or exception
        self._fail_pending(FailureKind.LOST, f"the connection was lost ({exception or 'closed by the node'})")

    def end(self) -> None:
        """Close the connection once all pending replies have arrived, or have timed out."""
        self.ending = True
        if all(future.done() for future, _, _ in self.pending):
            self.abort(FailureKind.LOST, "the node left the cluster")

    def abort(self, kind: FailureKind, message: str) -> None:
        """Close immediately. All requests in flight fail with `kind`."""
        if self._transport is not None:
            if self.pending:
                reset_on_close(self._transport.get_extra_info("socket"))
            self._transport.abort()
        self._fail_pending(kind, message)

    def _fail_pending(self, kind: FailureKind, message: str) -> None:
        """Fail all requests in flight with `kind`. Those that were not yet written fail as certainly not done."""
        self.blocked = True
        self.node.silent_ms = 0.0
        self._traffic.connections.pop(self, None)
        if self in self.node.connections:
            self.node.connections.remove(self)
        pending, self.pending = self.pending, deque()
        unsent = len(self._unsent_payloads)
        self._unsent_payloads = []
        for index, (future, _, _) in enumerate(pending):
            if not future.done():
                left = index < len(pending) - unsent
                future.set_result(AttemptFailure(kind if left else FailureKind.NOT_SENT, message, cause=kind))
        self._count_answered(len(pending))
