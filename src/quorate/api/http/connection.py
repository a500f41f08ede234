"""HTTP connections, and the state that all connections of a node share.

aiohttp parses and answers one request after another. This module adds the limits that it lacks:

- The total size of a request's head (its request line and headers), while it is arriving. aiohttp limits only each
  field.
- Slow clients. A body must advance by `COMMAND_PROGRESS_BYTES_MIN` in each `COMMAND_TIMEOUT_MS`, and a request's head
  must arrive within that time. A response may stay unread for equally long.
- The time until a client has authenticated.

Connections have no timers. The server checks all of them periodically (`overdue`), and closes slow ones without a
response. Typical requests for keys and for DynamoDB bypass aiohttp, and are called *direct* requests (see `direct`).

`_waiter` and `_messages` are private to aiohttp, but are the only way to tell that a connection is between requests. A
test checks that aiohttp still uses them in this way.
"""

import asyncio
import logging
import random
import secrets
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Any, Protocol, cast

from aiohttp import StreamReader, web
from aiohttp.http_exceptions import HttpProcessingError, LineTooLong
from multidict import MultiMapping

from quorate.api.audit import Audit
from quorate.api.certificate_users import CertifiedName
from quorate.api.client_presence import ClientPresence, LoopLag
from quorate.api.http import direct
from quorate.api.http.client_names import client_name_of
from quorate.api.http.guard import HostGuard
from quorate.api.http.problems import PROBLEM_TYPE, Problem, encode_raw_response
from quorate.api.http.response_records import UnusedRecords
from quorate.api.http.turn import Turn
from quorate.api.logins import Login, Logins
from quorate.api.password_uses import Use
from quorate.api.resp.server import RespServer
from quorate.api.sockets import (
    SocketlessTransport,
    Timeouts,
    admin_connections_max,
    is_encrypted,
    lacks_certificate,
    reset_on_close,
)
from quorate.base import limits
from quorate.base.admission.client_memory import ClientMemory
from quorate.base.admission.fair_queue import FairQueue
from quorate.base.keyspace import canonical_name
from quorate.base.ports import Clock, Scheduler
from quorate.data.database import Database
from quorate.data.keys import Key
from quorate.interface.host import Host
from quorate.interface.local_control import LocalControl
from quorate.interface.reports.activity import Activity
from quorate.interface.reports.command_log import CommandLog
from quorate.interface.reports.key_clients import Sender
from quorate.interface.reports.usage import UsageTotals
from quorate.interface.reports.user_counts import UserCounts
from quorate.interface.store import Store
from quorate.net.address import unmapped

_END_OF_HEAD = b"\r\n\r\n"
_CONTINUE_RESPONSE = b"HTTP/1.1 100 Continue\r\n\r\n"
log = logging.getLogger("quorate.http")


def head_too_large_problem() -> Problem:
    return Problem(
        "head-too-large",
        f"the request's headers are too large. The limits are {limits.HTTP_LINE_BYTES_MAX} bytes for the request "
        f"line, {limits.HTTP_FIELD_BYTES_MAX} for a header, {limits.HTTP_HEAD_BYTES_MAX} in total, and "
        f"{limits.HTTP_FIELDS_MAX} headers",
        close=True,
    )


class HttpConnection(web.RequestHandler):
    """The asyncio protocol of one client's connection."""

    def __init__(self, server: ServerState, **options: Any) -> None:
        super().__init__(cast(web.Server, server), **options)
        self._server = server
        self.login: Login | None = None
        """The user of the latest request that was authenticated."""
        self.certified: CertifiedName | None = None
        """Set if certificates name users, and the client has one."""
        self.address = ""
        self.presence = ClientPresence(server.lag)
        self.turn = Turn(server.queue, server.clock, self.presence, server.store.count)
        self._last_body: StreamReader | None = None
        """The body of the latest request that aiohttp has parsed, until that request is answered."""
        self.host: Host | None = None
        """Set if the client has connected to the shared address of a host with workers."""
        self.is_on_admin_port = False
        self.user_counts = UserCounts()
        """The counts of the user of the latest authenticated request."""
        self.head_bytes = 0
        """How many bytes have arrived of a request head that is still incomplete."""
        self._last_head_bytes = b""
        self._connected_ms = self._received_ms = server.now_ms
        self._head_since_ms = 0.0
        self._body_since_ms: float | None = None
        self._writing_since_ms: float | None = None
        self._recently_received_bytes = 0
        self._unhandled_bytes: bytes | None = b""
        """Input that is buffered while this connection bypasses aiohttp. It is None once aiohttp has taken over the
        connection."""
        self._arriving: direct.DirectRequest | None = None
        """The request in `_unhandled_bytes`, while its body is arriving."""
        self._is_answering = self._is_closing = False
        self._has_input_ended = False
        """True once the client has closed its side. The connection then ends with the last response."""
        self._has_had_request = False
        """True once aiohttp has parsed a request. Before that, its task may not have started, and so has no
        `_waiter`."""
        self._request_bytes = self._unsent_bytes = 0
        """The bytes charged to the clients' memory budget for the running request, and for a direct response that has
        not been sent yet."""

    # Called by the event loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        assert self.transport is not None
        self.presence.on_connected(self.transport)
        peer = transport.get_extra_info("peername")
        self.address = f"{unmapped(peer[0])}:{peer[1]}" if isinstance(peer, tuple) else ""
        self.certified = self._server.logins.certified_name(transport)
        self.transport.set_write_buffer_limits(limits.HTTP_PIECE_BYTES // 2)
        if not self._server.admit(self):
            self._close_with_problem(
                Problem(
                    "overloaded",
                    "this node has reached its connection limit. Close unused connections, or use another node",
                    {"Retry-After": "1"},
                )
            )

    def connection_lost(self, exc: BaseException | None) -> None:
        self.presence.on_lost(not self.between_requests())
        self.turn.on_close()
        if self._has_input_ended and self._writing_since_ms is not None:
            self.resume_writing()  # The client has not half-closed, but sent and closed.
        if not self._outlive_socket():
            self._discard(exc)

    def _outlive_socket(self) -> bool:
        """Go on without the socket if the client has sent whole requests and closed, because aiohttp would drop them.
        Returns False if there is nothing to finish."""
        is_whole = self._is_answering or (self._last_body is not None and self._last_body.is_eof())
        is_served = self.transport is not None and not self._is_closing
        if not (is_served and is_whole) or self._writing_since_ms is not None or self.presence.gave_up():
            return False
        if not isinstance(self.transport, SocketlessTransport):
            self.transport = SocketlessTransport(partial(self._loop.call_soon, self._discard, None))
            self._has_input_ended = True
        return True

    def _discard(self, exc: BaseException | None) -> None:
        self.presence.dismiss(not self.between_requests())
        self._last_body = None
        self._server.forget(self)
        self.turn.leave()
        self._set_held_bytes(self._request_bytes, 0)
        super().connection_lost(exc)

    def eof_received(self) -> bool:  # type: ignore[override]
        """Handle a half-close: the client still gets its responses."""
        self._has_input_ended = True
        self.presence.on_end_of_input(not self.between_requests())
        if self.presence.has_given_up and self._server.queue.is_peak and self.transport is not None:
            reset_on_close(self.transport.get_extra_info("socket"))
            self.abort()  # This comes first, so that no refusal is sent.
        self.turn.on_close()
        if self.presence.has_given_up:
            self.presence.may_read = False  # This stops long reads.
        self._fail_incomplete_body("the connection was closed before its end")
        return self._is_answering or self._last_body is not None

    def _fail_incomplete_body(self, reason: str) -> None:
        if self._last_body is not None and not self._last_body.is_eof():
            self._last_body.set_exception(HttpProcessingError(message=reason))

    def data_received(self, data: bytes) -> None:
        if data:  # aiohttp passes nothing to continue a long pipeline.
            self.presence.on_input(self._server.clock.monotonic_ms())
        self._received_ms = self._server.now_ms
        self._recently_received_bytes += len(data)
        if self._unhandled_bytes is None:
            self._hand_to_aiohttp(data)
            return
        self._unhandled_bytes += data
        if not self._is_answering:
            self._handle_request_bytes(self._unhandled_bytes)
        elif self.transport is not None:
            self.transport.pause_reading()

    def _handle_request_bytes(self, data: bytes) -> None:
        """Answer the request in `data` directly, or wait for its body, or hand the connection over to aiohttp."""
        request = self._arriving or direct.parse_head(data)
        if request is None or len(data) > request.total_size or self._writing_since_ms is not None or self.must_wait():
            self._leave_direct_path(data)
        elif len(data) < request.total_size:
            if self._arriving is None:
                self._arriving, self._body_since_ms, self._recently_received_bytes = request, self._received_ms, 0
        elif request.is_dynamodb and self._server.dynamodb() is None:
            self._leave_direct_path(data)
        else:
            self._unhandled_bytes, self._arriving, self._body_since_ms, self._is_answering = b"", None, None, True
            request.body = data[request.head_size :]
            self._server.answer_directly(self, request)

    def _leave_direct_path(self, data: bytes) -> None:
        self._unhandled_bytes = self._arriving = self._body_since_ms = None
        self._hand_to_aiohttp(data)

    def send_directly(self, status: int, fields: str, body: bytes, closes: bool) -> None:
        """Send the response to a request that has bypassed aiohttp. Its memory stays charged until it has been sent."""
        server = self._server
        closes = closes or self._is_closing or server.closing
        self.finish_directly(
            direct.encode_head(status, fields, len(body), server.clock.wall_ms(), closes) + body, closes
        )

    def finish_directly(self, rest: bytes, closes: bool) -> None:
        """Send the `rest` of the response to a direct request, and go on to the next request."""
        transport = self.transport
        if transport is None:
            self.release()
            return
        closes = closes or self._server.closing or (self._has_input_ended and not self._unhandled_bytes)
        self.presence.on_reply(self._server.clock.monotonic_ms(), not self._unhandled_bytes)
        transport.write(rest)
        if self._request_bytes:
            self._set_held_bytes(0, 0 if self._writing_since_ms is None else self._request_bytes)
        self._is_answering = False
        if closes:
            self.force_close()
        elif self._unhandled_bytes:  # The client has pipelined another request.
            data, self._unhandled_bytes = self._unhandled_bytes, None
            transport.resume_reading()
            self._hand_to_aiohttp(data)

    def close(self) -> None:
        self._is_closing = True
        super().close()

    def _hand_to_aiohttp(self, data: bytes) -> None:
        if not self.between_requests():
            self._parse(data)
            return
        if not self.head_bytes:
            self._head_since_ms = self._received_ms
            self._recently_received_bytes = len(data)
        room = limits.HTTP_HEAD_BYTES_MAX - self.head_bytes
        self.head_bytes += len(data)
        # The empty line that ends a head may be split between two reads.
        is_oversized = len(data) > room and _END_OF_HEAD not in self._last_head_bytes + data[: max(room, 0)]
        if is_oversized:
            data = data[: max(room, 0)]  # This lets the parser find a line that is too long.
        self._last_head_bytes = (self._last_head_bytes + data[-3:])[-3:]
        self._parse(data)
        if self._messages:
            self._has_had_request = True
            self.head_bytes = 0
            self._last_head_bytes = b""
        elif is_oversized:
            self._close_with_problem(head_too_large_problem())

    def _parse(self, data: bytes) -> None:
        super().data_received(data)
        if self._messages and self._messages[-1][1] is not self._last_body:
            self._fail_incomplete_body("a chunk is invalid")  # aiohttp reports that as a further request.
            self._last_body = self._messages[-1][1]

    def pause_writing(self) -> None:
        super().pause_writing()
        self._writing_since_ms = self._server.now_ms

    def resume_writing(self) -> None:
        super().resume_writing()
        self._writing_since_ms = None
        if self._unsent_bytes:
            self._set_held_bytes(self._request_bytes, 0)

    # Called by aiohttp.

    async def start(self) -> None:
        await super().start()
        self._is_closing = True  # No further request will run, even if some have been parsed.

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        self.presence.on_reply(self._server.clock.monotonic_ms(), not self._messages)
        resp, is_lost = await super().finish_response(request, resp, start_time)
        if is_lost:  # A write can fail before the event loop has reported the end of the input.
            is_lost = not self._outlive_socket()
        if not self._messages:
            self._last_body = None
        if request.content.exception() is not None or (self._has_input_ended and not self._messages):
            self.force_close()
        return resp, is_lost

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Build the response to a request that aiohttp could not parse. Exceptions of handlers never get here."""
        if isinstance(exc, ConnectionError):
            # The client has disconnected, so this response is never read.
            problem = Problem("bad-request", "the connection was lost")
        elif isinstance(exc, LineTooLong) and exc.args[1] == limits.HTTP_LINE_BYTES_MAX:
            problem = Problem("target-too-long", f"the path and query can have at most {exc.args[1]} bytes")
        elif isinstance(exc, LineTooLong) or (message or "").startswith("Too many headers"):
            problem = head_too_large_problem()
        elif status == 400:
            reason = (message or "").partition("\n")[0].rstrip(":")
            problem = Problem("bad-request", f"not a valid HTTP request: {reason[:200]}")
        else:
            log.error("a request could not be answered; this is a bug", exc_info=exc)
            problem = Problem("internal", "internal error. The node's log has details under this request's id")
        request_id = self._server.next_request_id()
        headers = {"Content-Type": PROBLEM_TYPE, "Quorate-Request-Id": request_id}
        response = web.Response(status=problem.status, body=problem.body(request_id), headers=headers)
        response.force_close()
        return response

    # Called by handlers and the server.

    def between_requests(self) -> bool:
        """True if the connection is waiting for a request, or for the rest of a request's head."""
        waits = self._waiter is not None or not self._has_had_request
        return waits and not (self._messages or self._is_answering or self._arriving)

    def must_wait(self) -> bool:
        """True while a request could use the wrong time, or fail for a client that cannot retry. Both are brief."""
        pressure = self._server.store.pressure
        return pressure.is_time_in_doubt() or (self.presence.has_sent_and_closed() and pressure.is_rejoining())

    def hold(self, size: int) -> bool:
        """Charge `size` more bytes (fewer, if negative) to the clients' memory budget for the running request. Returns
        False if the budget is exhausted."""
        before = self._request_bytes
        if self._set_held_bytes(before + size, self._unsent_bytes):
            return True
        self._set_held_bytes(before, self._unsent_bytes)
        self._server.store.count("http_sheds")
        return False

    def release(self) -> None:
        """Return the running request's memory to the clients' budget."""
        if self._request_bytes:
            self._set_held_bytes(0, self._unsent_bytes)

    def _set_held_bytes(self, request_bytes: int, unsent_bytes: int) -> bool:
        self._server.held_bytes += request_bytes + unsent_bytes - self._request_bytes - self._unsent_bytes
        self._request_bytes, self._unsent_bytes = request_bytes, unsent_bytes
        return self._server.memory.hold(self, request_bytes + unsent_bytes)

    @property
    def encrypted(self) -> bool:
        """True if the connection uses TLS."""
        return self.transport is not None and is_encrypted(self.transport)

    def write_continue(self) -> None:
        """Send `100 Continue` to a client that waits for it before sending its body."""
        if self.transport is not None:
            self.transport.write(_CONTINUE_RESPONSE)

    def start_body_timeout(self) -> None:
        self._body_since_ms = self._server.now_ms

    def stop_body_timeout(self) -> None:
        self._body_since_ms = None

    def overdue(self, now_ms: float) -> bool:
        """True if the client has exceeded one of its time limits. `now_ms` is monotonic time."""
        timeouts = self._server.timeouts
        if self._writing_since_ms is not None:
            return now_ms - self._writing_since_ms > timeouts.request_ms
        if self._body_since_ms is not None:
            if now_ms - self._body_since_ms <= timeouts.request_ms:
                return False
            stopped = self._recently_received_bytes < limits.COMMAND_PROGRESS_BYTES_MIN
            self._body_since_ms = now_ms
            self._recently_received_bytes = 0
            return stopped
        if not self.between_requests():
            return False
        if self.login is None and now_ms - self._connected_ms > timeouts.authentication_ms:
            return True
        if self.head_bytes:
            return now_ms - self._head_since_ms > timeouts.request_ms
        return now_ms - self._received_ms > timeouts.idle_ms

    def end_password_use(self) -> None:
        """Remember the password of the requests so far, because the client may send it again on a new connection."""
        if self.login is not None and self.login.salt:
            used_ms = self._received_ms if self.between_requests() else self._server.now_ms
            self._server.logins.uses.note_ended(Use(self.login.salt, "http", self.address), used_ms)

    def give_way(self) -> None:
        """Close the connection immediately, because other clients need its memory."""
        self._server.store.count("clients_closed_for_memory")
        self.abort()

    def abort(self) -> None:
        """Close the connection immediately, and discard unsent data."""
        transport = self.transport
        self.force_close()
        if transport is not None:
            transport.abort()

    def _close_with_problem(self, problem: Problem) -> None:
        if self.transport is not None:
            self.transport.write(encode_raw_response(problem, self._server.next_request_id()))
        self.force_close()


class Asset(Protocol):
    """A static file of the dashboard."""

    @property
    def body(self) -> bytes: ...

    @property
    def content_type(self) -> str: ...

    @property
    def etag(self) -> str: ...


class DynamoDbEndpoint(Protocol):
    """The interface of `api.dynamodb.endpoint.Endpoint`, which is imported only when it is needed."""

    async def answer(
        self, connection: HttpConnection, request: web.BaseRequest, request_id: str, login: Login | None
    ) -> web.StreamResponse: ...

    def answer_directly(self, connection: HttpConnection, headers: MultiMapping[str], body: bytes) -> None: ...

    async def keep_up(self) -> None: ...

    def upkeep_progress(self) -> str: ...


class ServerState:
    """The state that all connections and handlers of a node share. `HttpServer` adds the handling of requests.

    `addresses` and `names` are as for `HostGuard`. If `logins` is None, clients authenticate with `password`. If both
    are None, they need no password.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        scheduler: Scheduler,
        password: str | None,
        *,
        addresses: Sequence[str] = (),
        names: Sequence[str] = (),
        local: LocalControl | None = None,
        assets: Mapping[str, Asset] = MappingProxyType({}),
        value_bytes_max: int = limits.VALUE_BYTES_MAX_DEFAULT,
        connections_max: int = limits.HTTP_CONNECTIONS_MAX,
        timeouts: Timeouts | None = None,
        memory: ClientMemory | None = None,
        queue: FairQueue | None = None,
        logins: Logins | None = None,
    ) -> None:
        self.store = store
        self.clock = clock
        self.lag = LoopLag(clock, scheduler, store.pressure.has_just_stalled)
        self.logins = logins or Logins(clock, scheduler, password, Audit(scheduler, store.count))
        self.logins.uses.open_connections.append(self._list_password_uses)
        self.guard = HostGuard(addresses, names, protected=self.logins.initial is None)
        self.value_bytes_max = value_bytes_max
        self.timeouts = timeouts or Timeouts()
        self.assets = assets
        self.local = local  # Set if `quorate up` has started this node.
        self.now_ms = clock.monotonic_ms()  # Monotonic time at the last check for overdue connections.
        self.clients: dict[HttpConnection, None] = {}  # All connections, oldest first.
        self._unauthenticated: dict[HttpConnection, None] = {}  # Connections without an authenticated request yet.
        self._on_admin_ports: dict[HttpConnection, None] = {}
        self.memory = memory or ClientMemory(clock)
        self.queue = queue or FairQueue(clock, scheduler, store.pressure.capacity())
        self.database = Database(store, clock, scheduler, random.random, self.memory, value_bytes_max)
        self.unused_records = UnusedRecords()
        self.held_bytes = 0  # The memory that all running requests have reserved.
        self.closing = False
        self.metrics: Callable[[UsageTotals], tuple[str, bytes]] = lambda _: ("text/plain; charset=utf-8", b"")
        """Returns the content type and the body for /metrics."""
        self.on_empty: list[Callable[[], None]] = []  # Called when the last connection has closed.
        self.command_log = CommandLog()
        self.activity: Activity | None = None  # None in tests, and while the node is joining.
        # Runs the dashboard's commands. None in tests, and while the node is joining.
        self.redis: RespServer | None = None
        self._connections_max = connections_max
        self._id_prefix = secrets.token_hex(4)
        self._request_counter = 0

    def dynamodb(self) -> DynamoDbEndpoint | None:
        """The endpoint for DynamoDB's requests, or None while the node is joining."""
        raise NotImplementedError

    def answer_directly(self, connection: HttpConnection, request: direct.DirectRequest) -> None:
        raise NotImplementedError

    def admit(self, connection: HttpConnection) -> bool:
        """Register a new connection, or return False. At the limit, the oldest unauthenticated connection is closed to
        make room. The admin ports have a limit of their own, and neither side evicts connections of the other."""
        if self.closing:
            return False
        is_admin = connection.is_on_admin_port
        if self._is_full(is_admin):
            self.queue.note_connection_limit()
            oldest = next((one for one in self._unauthenticated if one.is_on_admin_port == is_admin), None)
            if oldest is None:
                return False
            self.forget(oldest)
            oldest.abort()
            self.store.count("strangers_dropped")
        self.clients[connection] = self._unauthenticated[connection] = None
        if is_admin:
            self._on_admin_ports[connection] = None
        connection.login = self.logins.initial
        return True

    def _is_full(self, is_admin_port: bool) -> bool:
        if is_admin_port:
            return len(self._on_admin_ports) >= admin_connections_max(self._connections_max)
        return len(self.clients) - len(self._on_admin_ports) >= self._connections_max

    def forget(self, connection: HttpConnection) -> None:
        """Unregister a connection that has closed."""
        self._unauthenticated.pop(connection, None)
        self._on_admin_ports.pop(connection, None)
        if connection in self.clients:
            del self.clients[connection]
            connection.end_password_use()
            if not self.clients:
                for listener in self.on_empty:
                    listener()

    def _list_password_uses(self) -> list[Use]:
        return [Use(one.login.salt, "http", one.address) for one in self.clients if one.login is not None]

    def check_certificate(self, connection: HttpConnection) -> None:
        if connection.transport is not None and lacks_certificate(connection.transport):
            raise Problem("certificate-required", "connect with a certificate from a CA in tls_client_ca", close=True)

    def login_by_certificate(self, connection: HttpConnection, headers: MultiMapping[str]) -> Login | None:
        """Return the login of a request without credentials, on a connection that is `certified`. Raises `Problem`."""
        assert self.logins.certificates is not None, "it has read the certificate"
        self.guard.check_certified_request(headers, self.logins.certificates.is_own_host)
        return self.logins.without_password(connection.certified, connection.address)

    def mark_authenticated(self, connection: HttpConnection, login: Login) -> None:
        """Record that a request on this connection was authenticated as `login`."""
        self._unauthenticated.pop(connection, None)
        connection.user_counts = self.command_log.counts_of(login.account.name)
        connection.turn.log_in(login.account.name, connection.address, connection.user_counts)
        if login != connection.login:  # The user or the password has changed.
            connection.end_password_use()
            connection.login = login
            self.logins.log_login(login, connection.address)

    def log_slow(self, connection: HttpConnection, headers: MultiMapping[str], head_ms: float, *words: str) -> None:
        """Add a request to the slow log, unless only its client was slow, in sending it or in reading the response."""
        log = self.command_log
        arrived_ms, began_ms, ended_ms = connection.turn.times_since(head_ms)
        if log.is_slow(ended_ms - arrived_ms):
            parts = self.store.pressure.divide_time(arrived_ms, began_ms, ended_ms, connection.presence.own_spans)
            arguments = [word.encode(errors="backslashreplace") for word in ("HTTP", *words)]
            name = client_name_of(headers)
            log.add(log.usage("http", False), arguments, parts, self.clock.wall_ms(), connection.address, name)

    def note_key_client(
        self, connection: HttpConnection, headers: MultiMapping[str], user: str, keys: Iterable[Key], weight: int
    ) -> None:
        """Note the keys of a sampled request, which stands for `weight` requests."""
        sender = Sender(client_name_of(headers).decode(), connection.address, user)
        names = [canonical_name(*key) for key in keys]
        self.command_log.key_clients.add(self.clock.monotonic_ms(), sender, weight, names)

    def next_request_id(self) -> str:
        """A new request id: a random 32-bit prefix for this process, and a counter."""
        self._request_counter += 1
        return f"{self._id_prefix}-{self._request_counter:x}"
