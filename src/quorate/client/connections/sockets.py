"""Connections of the synchronous client. Each carries one request, or one batch, at a time.

A signal handler may raise anywhere in a call, and the process may fork at any point of another thread. So there are no
locks and no counters:
- A connection is either in the idle queue or belongs to one call. It returns to the queue only after the whole reply
  has arrived, so a late reply never reaches the next call. An interrupted call closes its connection.
- Sockets are counted in a weak set, so an interrupted call cannot leave the count wrong.

`SocketNode` limits the sockets to a node, and a thread waits if none is free. That wait does not count towards its
call's time limit while the node answers other calls.
"""

from __future__ import annotations

import queue
import select
import socket
from collections.abc import Callable
from functools import partial
from importlib.util import module_from_spec
from math import inf
from queue import Empty, SimpleQueue
from time import monotonic
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

import hiredis

from quorate.base.limits import (
    CALL_WAITING_MAX_MS,
    COMMAND_WAIT_MS_MAX,
    LOGIN_PATIENCE_MS,
    NODE_SILENT_AFTER_MS,
    REPLY_BYTES_MAX,
    REQUEST_TIMEOUT_DEFAULT_MS,
    SOCKETS_PER_NODE_MAX,
    WITHDRAWAL_WAIT_MS,
)
from quorate.client.connections.dns import Address, literal_address, look_up, share_ms
from quorate.client.connections.handshake import Handshake
from quorate.client.connections.interruptible import receive
from quorate.client.connections.reset import reset_on_close, withdraw_pop
from quorate.client.policy.retries import awaits_live_node, liveness_check_ms
from quorate.client.policy.routing import Node
from quorate.client.wire.commands import ping_command
from quorate.client.wire.protocol import (
    AttemptFailure,
    Command,
    FailureKind,
    ListPop,
    Reply,
    describe_invalid_reply,
    refused_as_late,
)

if TYPE_CHECKING:
    from ssl import SSLContext, SSLSocket

_READ_TIMEOUT_MIN_MS = 10
_CONNECTION_ERRORS = (OSError, hiredis.ProtocolError, MemoryError)


def _unpatched_select() -> Any:
    """Return an unpatched copy of the `select` module. eventlet removes `poll`, and gevent's waits a millisecond."""
    spec: Any = select.__spec__
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


_select: Final = _unpatched_select()


def _readiness_check(connected: socket.socket) -> Callable[[], object]:
    """Return a function whose result is true if `connected` has data, or is closed."""
    if not hasattr(_select, "poll"):  # On Windows. Elsewhere, `select` cannot watch descriptors above 1023.
        return lambda: any(_select.select([connected], [], [connected], 0))
    poll = _select.poll()
    poll.register(connected, select.POLLIN | select.POLLERR | select.POLLHUP)
    return partial(poll.poll, 0)


def now_ms() -> float:
    return monotonic() * 1000.0


def _failure_of(error: Exception, timeout_ms: float) -> AttemptFailure:
    if isinstance(error, TimeoutError):
        return AttemptFailure(FailureKind.TIMED_OUT, f"no answer within {timeout_ms:.0f} ms")
    if isinstance(error, OSError):
        return AttemptFailure(FailureKind.LOST, f"the connection was lost ({error.strerror or error})")
    return AttemptFailure(FailureKind.MALFORMED, describe_invalid_reply(error))


class Connection:
    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected
        self.reusable = True
        """False while replies to a batch are outstanding, and after a batch has failed."""
        self.reply_bytes = 0
        """How much has arrived of the latest reply."""
        self.error: Exception | None = None
        """The error that has ended an exchange."""
        self.is_truncated = False
        """True if a command was sent only in part, so that no reply can follow."""
        self._failure: AttemptFailure | None = None
        self._reader = hiredis.Reader()
        self._is_readable = _readiness_check(connected)
        self._decrypted_byte_count = getattr(connected, "pending", None)
        """With TLS, a function that returns the number of decrypted bytes in the buffer, which `poll` does not see."""

    def usable(self) -> bool:
        """True if the node has neither closed this idle connection nor sent anything on it.

        Without this check, the first write after a node's restart would use a dead connection, and get an unknown
        outcome.
        """
        return not self._is_readable() and (self._decrypted_byte_count is None or not self._decrypted_byte_count())

    def exchange(self, payload: bytes, timeout_ms: float) -> Reply:
        """Send a command and receive its reply. After an `AttemptFailure` the connection must be closed."""
        return self.exchange_all(payload, 1, timeout_ms)[-1]

    def exchange_all(self, payload: bytes, count: int, timeout_ms: float) -> list[Reply]:
        """Send `count` commands in one write, and return their replies.

        If the last item is an `AttemptFailure`, there were too few or too many replies, and the connection must be
        closed.
        """
        deadline_ms = now_ms() + timeout_ms
        replies: list[Reply] = []
        try:
            self.socket.settimeout(timeout_ms / 1000)
            try:
                self.socket.sendall(payload)
            except TimeoutError:
                self.is_truncated = True
                raise
            while len(replies) < count:
                replies.append(self._receive(deadline_ms))
            if self._reader.has_data():
                raise hiredis.ProtocolError("the node sent unexpected data after its reply")
        except _CONNECTION_ERRORS as error:
            self.error = error.with_traceback(None)  # Its frames would refer to this connection, and keep it alive.
            replies.append(_failure_of(error, timeout_ms))
        return replies

    def send(self, payload: bytes, timeout_ms: float) -> None:
        """Send a batch of commands. `receive_all` reports a failure."""
        self.reusable = False
        try:
            self.socket.settimeout(timeout_ms / 1000)
            self.socket.sendall(payload)
        except OSError as error:
            self._failure = _failure_of(error, timeout_ms)

    def receive_all(self, count: int, sent_ms: float, timeout_ms: float) -> list[Reply]:
        """Return a reply or an `AttemptFailure` for each of `count` commands. Each reply restarts the time limit."""
        if self._failure is not None:
            return [self._failure] * count
        replies: list[Reply] = []
        # The replies may have arrived while the client was waiting for another node.
        deadline_ms = max(sent_ms + timeout_ms, now_ms() + _READ_TIMEOUT_MIN_MS)
        try:
            while len(replies) < count:
                replies.append(self._receive(deadline_ms))
                deadline_ms = now_ms() + timeout_ms
            if self._reader.has_data():
                replies.clear()
                raise hiredis.ProtocolError("the node sent unexpected data after its replies")
            self.reusable = True
        except _CONNECTION_ERRORS as error:
            replies += [_failure_of(error, timeout_ms)] * (count - len(replies))
        return replies

    def _receive(self, deadline_ms: float) -> Reply:
        """Wait for the next reply. Raises `OSError` or `hiredis.ProtocolError` if the connection fails or times out."""
        self.reply_bytes = 0
        while (reply := self._reader.gets()) is False:
            remaining_ms = deadline_ms - now_ms()
            if remaining_ms <= 0:
                raise TimeoutError
            data = receive(self.socket, remaining_ms / 1000)
            if not data:
                raise ConnectionResetError("closed by the node")
            self._reader.feed(data)
            self.reply_bytes += len(data)
            if self.reply_bytes > REPLY_BYTES_MAX:
                raise hiredis.ProtocolError(f"the reply exceeds the limit of {REPLY_BYTES_MAX} bytes")
        return reply


class SocketNode(Node):
    """A node and the connections to it. Safe for threads."""

    def __init__(self, address: str) -> None:
        super().__init__(address)
        self._idle_connections: SimpleQueue[Connection | None] = queue.SimpleQueue()
        """The idle connections. A None in the queue wakes a waiting thread, because it may now open a new
        connection."""
        self._sockets: WeakSet[socket.socket] = WeakSet()
        """All open sockets to this node, whether idle or in use."""
        self._unfinished_handshakes: SimpleQueue[SSLSocket] = queue.SimpleQueue()
        """Sockets whose TLS handshake timed out, and which the next call continues."""
        self._closed = False
        self._network_round_trip_ms = 0.0
        """The network's round-trip time, measured by the TCP connect, which does not depend on the node's load."""

    def exchange(
        self, command: Command, attempt_ms: float, new_handshake: Callable[[], Handshake], remaining_ms: float = 0.0
    ) -> Reply:
        """Make one attempt at this node, and return the reply or an `AttemptFailure`.

        `new_handshake` is called if a new connection is needed. Connecting to a distant node may exceed `attempt_ms`,
        up to `remaining_ms`. So may the wait for the reply to a command that is never retried.
        """
        taken = self.take(command, attempt_ms, new_handshake, remaining_ms)
        if isinstance(taken, AttemptFailure):
            return taken
        connection, started_ms, deadline_ms = taken
        now = now_ms()
        remaining_ms = deadline_ms - now
        if remaining_ms <= 0:
            self._return_to_pool(connection)
            return AttemptFailure(FailureKind.NOT_SENT, f"connecting used up the time limit of {attempt_ms:.0f} ms")
        try:
            reply = connection.exchange(command.payload(remaining_ms, now, self.distance_ms), remaining_ms)
            if isinstance(reply, AttemptFailure) and awaits_live_node(command):
                reply = self._await_late_reply(connection, reply, new_handshake, now + COMMAND_WAIT_MS_MAX)
        except BaseException:
            self._abandon_exchange(connection, command)
            self._on_interrupt(now)
            raise
        command.reply_bytes = connection.reply_bytes
        if isinstance(reply, AttemptFailure) or refused_as_late(reply):
            self._reset_socket(connection.socket)
        else:
            self.heard_ms = now_ms()
            self.observe(self.heard_ms - started_ms)
            self._return_to_pool(connection)
        return reply

    def _abandon_exchange(self, connection: Connection, command: Command) -> None:
        try:
            if isinstance(command, ListPop):
                withdraw_pop(connection.socket.fileno())
                command.late_reply = connection.receive_all(1, now_ms(), WITHDRAWAL_WAIT_MS)[0]
        finally:
            self._reset_socket(connection.socket)

    def _await_late_reply(
        self, connection: Connection, failure: AttemptFailure, new_handshake: Callable[[], Handshake], ends_ms: float
    ) -> Reply:
        """After a timeout, go on waiting for the reply while this node is alive, until `ends_ms`."""
        reply: Reply = failure
        while isinstance(reply, AttemptFailure) and reply.kind is FailureKind.TIMED_OUT:
            if connection.is_truncated or now_ms() >= ends_ms or not self._is_alive(new_handshake):
                break
            reply = connection.receive_all(1, now_ms(), float(REQUEST_TIMEOUT_DEFAULT_MS))[0]
        return reply

    def _is_alive(self, new_handshake: Callable[[], Handshake]) -> bool:
        twin = SocketNode(self.address)  # All of this node's own connections may be waiting.
        try:
            reply = twin.exchange(ping_command(), liveness_check_ms(self, new_handshake().tls), new_handshake)
        finally:
            twin.close()
        return not isinstance(reply, AttemptFailure)

    def take(
        self, command: Command, attempt_ms: float, new_handshake: Callable[[], Handshake], remaining_ms: float
    ) -> tuple[Connection, float, float] | AttemptFailure:
        """Return a connection for one attempt, with the attempt's start time and deadline. `exchange` describes the
        arguments."""
        asked_ms = now_ms()
        excluded_ms = command.waited_ms
        try:
            idle = self._idle_connection(asked_ms + attempt_ms)
        except Empty:
            self._exclude_pool_wait(command, asked_ms)
            return AttemptFailure(FailureKind.NO_ROOM, f"all {SOCKETS_PER_NODE_MAX} connections were in use")
        self._exclude_pool_wait(command, asked_ms)
        started_ms = now_ms()
        last_ms = asked_ms + max(attempt_ms, remaining_ms) + command.waited_ms - excluded_ms
        deadline_ms = last_ms if command.is_sent_once() else min(last_ms, started_ms + attempt_ms)
        if idle is None:
            handshake = new_handshake()
            try:
                connection = self._open(started_ms + self.connect_ms(attempt_ms), last_ms, handshake)
            except BaseException:
                self._on_interrupt(started_ms)
                raise
            started_ms = now_ms()
            if handshake.first_login:
                deadline_ms = started_ms + attempt_ms
            else:
                deadline_ms = max(deadline_ms, min(last_ms, started_ms + 2 * self.distance_ms))
        else:
            connection = idle
        if isinstance(connection, AttemptFailure):
            return connection
        self._update_in_flight()
        return connection, started_ms, deadline_ms

    def give_back(self, connection: Connection) -> None:
        """Release a connection that was taken for a batch."""
        if connection.reusable:
            self._return_to_pool(connection)
        else:
            self._reset_socket(connection.socket)

    def _on_interrupt(self, since_ms: float) -> None:
        """Avoid the node if it was silent until a call was interrupted, as by the application's own shorter timeout."""
        now = now_ms()
        if now - max(since_ms, self.heard_ms) - self.distance_ms >= NODE_SILENT_AFTER_MS:
            self.avoid(now)

    def _exclude_pool_wait(self, command: Command, since_ms: float) -> None:
        """Exclude the wait for a free connection from the call's time limit, provided that the node is answering
        others."""
        if self.heard_ms > since_ms and command.waited_ms < CALL_WAITING_MAX_MS:
            command.waited_ms += now_ms() - since_ms

    def close(self) -> None:
        """Close the idle connections. Those in use are closed when their calls end."""
        self._closed = True
        while not self._idle_connections.empty():
            connection = self._idle_connections.get()
            if connection is not None:
                self._close_socket(connection.socket)
        while not self._unfinished_handshakes.empty():
            self._close_socket(self._unfinished_handshakes.get())

    def close_inherited(self) -> None:
        """Close the sockets that a forked child has inherited. The parent's copies keep the connections open."""
        for inherited in list(self._sockets):
            inherited.close()

    def _update_in_flight(self) -> None:
        self.in_flight = max(0, len(self._sockets) - self._idle_connections.qsize())

    def _return_to_pool(self, connection: Connection) -> None:
        if self._closed:
            self._close_socket(connection.socket)
        else:
            self._idle_connections.put(connection)
            self._update_in_flight()

    def _reset_socket(self, abandoned: socket.socket) -> None:
        reset_on_close(abandoned)
        self._close_socket(abandoned)

    def _close_socket(self, ended: socket.socket) -> None:
        ended.close()
        self._sockets.discard(ended)
        self._idle_connections.put(None)
        self._update_in_flight()

    def _idle_connection(self, deadline_ms: float) -> Connection | None:
        """Return a usable idle connection, or None if the caller may open a new one.

        Raises `Empty` if all connections were in use until the deadline.
        """
        while True:
            try:
                connection = self._idle_connections.get_nowait()
            except Empty:
                if len(self._sockets) < SOCKETS_PER_NODE_MAX or not self._unfinished_handshakes.empty():
                    return None
                connection = self._idle_connections.get(timeout=max(0.0, deadline_ms - now_ms()) / 1000)
            if connection is not None:
                if connection.usable():
                    return connection
                self._close_socket(connection.socket)

    def _open(self, deadline_ms: float, last_ms: float, handshake: Handshake) -> Connection | AttemptFailure:
        """Open a connection, and run the handshake. For a distant node, the deadline is extended up to `last_ms`."""
        deadline_ms = min(deadline_ms, last_ms)
        if (denial := self.recent_denial(now_ms())) is not None:
            self._idle_connections.put(
                None
            )  # No connection was opened, so wake another thread that may be waiting to open one.
            return denial
        try:
            tls = handshake.tls
            connected = self._connect(deadline_ms) if tls is None else self._connect_with_tls(deadline_ms, tls)
        except TimeoutError, Empty:
            return AttemptFailure(FailureKind.NOT_SENT, "no connection in time")
        except (OSError, UnicodeError) as error:
            return handshake.not_connected(error)
        connection = Connection(connected)
        deadline_ms = max(deadline_ms, min(last_ms, now_ms() + 2 * self.distance_ms))
        try:
            objection = self._run_handshake(connection, handshake, deadline_ms)
        except BaseException:
            self._close_socket(connected)
            raise
        if objection is not None:
            self._close_socket(connected)
            return handshake.refusal(connection.error) or objection
        self.measured = True
        return connection

    def _run_handshake(self, connection: Connection, handshake: Handshake, deadline_ms: float) -> AttemptFailure | None:
        """Run the handshake, and repeat it if the reply took much longer than a round trip."""
        commands = handshake.commands()
        if handshake.first_login:
            now = now_ms()
            reply = connection.exchange(ping_command().head, max(1.0, deadline_ms - now))
            if (objection := handshake.check_ping_reply(reply)) is not None:
                return objection
            self.heard_ms = now_ms()
            self.record_distance(self.heard_ms - now, len(self._sockets) == 1)
            deadline_ms = self.heard_ms + LOGIN_PATIENCE_MS
        took_ms = inf
        for _ in range(2):
            now = now_ms()
            remaining_ms = max(1.0, deadline_ms - now)
            payload = b"".join(command.payload(remaining_ms, now) for command in commands)
            objection = handshake.check_replies(connection.exchange_all(payload, len(commands), remaining_ms))
            self.handshake_ended(objection, now_ms())
            if objection is not None:
                return objection
            took_ms = min(took_ms, now_ms() - now)
            if took_ms < self._network_round_trip_ms + NODE_SILENT_AFTER_MS:
                break
        # Use this time as the node's distance only if no password was sent, because checking a password is slow.
        if handshake.password is None:
            self.record_distance(took_ms, len(self._sockets) == 1)
        return None

    def _connect_with_tls(self, deadline_ms: float, tls: SSLContext) -> socket.socket:
        """Connect a socket, and complete its TLS handshake.

        If the handshake times out, the next call resumes it. If each call started a new handshake, an overloaded node
        would never finish one.
        """
        encrypted: SSLSocket
        while True:
            try:
                begun = self._unfinished_handshakes.get_nowait()
            except Empty:
                begun = None
            if begun is None:
                plain = self._connect(deadline_ms)
                encrypted = tls.wrap_socket(plain, server_hostname=self.host, do_handshake_on_connect=False)
                self._sockets.add(encrypted)
            else:
                encrypted = begun
            try:
                encrypted.settimeout(max(1.0, deadline_ms - now_ms()) / 1000)
                encrypted.do_handshake()
                return encrypted
            except TimeoutError:
                self._unfinished_handshakes.put(encrypted)
                self._idle_connections.put(None)
                raise
            except BaseException as error:
                self._close_socket(encrypted)
                # If a resumed handshake fails, the node may have closed it for taking too long, so try a new
                # connection.
                if begun is None or not isinstance(error, OSError):
                    raise

    def _connect(self, deadline_ms: float) -> socket.socket:
        """Resolve the node's name, and return a socket that is connected to one of its addresses."""
        addresses = literal_address(self.host, self.port)
        if not addresses:
            answers: SimpleQueue[list[Address] | Exception] = queue.SimpleQueue()
            look_up(self.host, self.port, answers.put)
            found = answers.get(timeout=max(0.0, deadline_ms - now_ms()) / 1000)
            if isinstance(found, Exception):
                raise found
            addresses = found
        for number, (family, address) in enumerate(addresses, 1):
            connecting = socket.socket(family, socket.SOCK_STREAM)
            self._sockets.add(connecting)
            try:
                began_ms = now_ms()
                connecting.settimeout(max(1.0, share_ms(deadline_ms - began_ms, len(addresses) - number)) / 1000)
                connecting.connect(address)
                self._network_round_trip_ms = now_ms() - began_ms
                self.record_distance(self._network_round_trip_ms, len(self._sockets) == 1)
                connecting.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return connecting
            except BaseException as error:
                self._close_socket(connecting)
                if number == len(addresses) or not isinstance(error, OSError):
                    raise
        raise OSError("the host name does not resolve to any address")
