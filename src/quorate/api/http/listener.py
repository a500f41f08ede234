"""The HTTP listener: what all connections of one node share, and the life of a request.

A request goes through the same steps whatever it is: the name it asks for, its route, the password, the page it comes
from, its parameters, and then its handler. Each step may refuse it with a `Problem`; every answer has a request id.

On stopping, connections without a request end at once, the others with the answer to the one they have begun.

Rejected: the library's application with its router and middlewares. It decodes paths before they are taken apart, which
loses keys with slashes, and costs a third of what the server can do.

Also rejected: an ASGI stack (a task and several dictionaries per request); a parser of our own (request smuggling lives
in the corners of HTTP); streaming values into the store (a value is one record, and must be whole anyway).
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
import re
import secrets
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import web
from aiohttp.http import RawRequestMessage

from quorate.api.audit import Audit
from quorate.api.http import heads
from quorate.api.http.call import Call, answer_of, problem_answer
from quorate.api.http.conditions import refuse_ignored_fields
from quorate.api.http.connection import HttpConnection
from quorate.api.http.dashboard import Asset
from quorate.api.http.guard import CHALLENGE, Guard, credentials_in
from quorate.api.http.parameters import parse_query, unescape
from quorate.api.http.problems import Problem
from quorate.api.http.rights import check_right, need_of
from quorate.api.http.routing import Compiled, Route, Router
from quorate.api.http.siblings import send
from quorate.api.logins import NOBODY, WRONG, Login, Logins, Outcome, Refusal
from quorate.api.timeouts import Timeouts
from quorate.api.tls import lacks_certificate, take_in_more
from quorate.base import limits
from quorate.base.admission.client_memory import ClientMemory
from quorate.base.errors import CallerError
from quorate.base.ports import Cancellable, Clock, Scheduler
from quorate.data.database import Database
from quorate.data.rights import Need
from quorate.node.buckets.table_names import BUCKET_PREFIX
from quorate.node.reports.activity import Activity
from quorate.node.reports.command_log import CommandLog
from quorate.node.reports.local_control import LocalControl
from quorate.node.store import Store

if TYPE_CHECKING:
    from quorate.api.dynamodb.endpoint import Endpoint

FAILURES_LOGGED_MAX = 10
"""Requests that failed and are logged, each second."""
_LOGGED_IF_SLOW = re.compile(r"\w+ /v1/buckets/[^/]+/(keys|entry|range|transaction)\b|GET /v1/buckets/[^/]+/indexes/")
"""Not the console's listings, operators' changes, or change feeds, whose streams stay open on purpose."""
_REQUEST_ID = re.compile(r"[0-9A-Za-z._:@+-]{1,64}")
LINGERING_S = 2.0
"""How long the rest of a body that was refused is read and dropped, so that its sender gets to see why."""
_NEVER_S = 10 * 365 * 86_400
"""The library's idle timer does not see direct requests, so `HttpConnection.overdue` closes idle connections."""
_MISSING = Refusal("no password was given")
log = logging.getLogger("quorate.http")


class HttpListener(web.Server):
    """The HTTP interface of `store`. It is the protocol factory for `loop.create_server`.

    `addresses`: where the node listens for HTTP and what others are told (host:port); `names`: other names that it is
    asked by; `assets`: the files of the dashboard. `logins` judges credentials; without it, `password` is what clients
    need, or None: nothing. Made within the running loop.
    """

    def __init__(
        self,
        routes: tuple[Route, ...],
        store: Store,
        clock: Clock,
        scheduler: Scheduler,
        password: str | None = None,
        *,
        addresses: Sequence[str] = (),
        names: Sequence[str] = (),
        local: LocalControl | None = None,
        assets: Mapping[str, Asset] = MappingProxyType({}),
        value_bytes_max: int = limits.VALUE_BYTES_MAX_DEFAULT,
        connections_max: int = limits.HTTP_CONNECTIONS_MAX,
        timeouts: Timeouts | None = None,
        memory: ClientMemory | None = None,
        logins: Logins | None = None,
    ) -> None:
        super().__init__(self._handle, request_factory=self._request_of)
        self.store = store
        self.clock = clock
        self.logins = logins or Logins(clock, scheduler, password, Audit(scheduler, store.count))
        self.guard = Guard(addresses, names, protected=self.logins.initial is None)
        self.value_bytes_max = value_bytes_max
        self.timeouts = timeouts or Timeouts()
        self.assets = assets
        self.local = local  # Who started this node, if that controls the nodes of this machine.
        self.now_ms = clock.monotonic_ms()  # Monotonic time as of the last sweep.
        self.clients: dict[HttpConnection, None] = {}  # Connections, in the order of their arrival.
        self._strangers: dict[HttpConnection, None] = {}  # Those without a request that was let in.
        self.memory = memory or ClientMemory(clock)
        self.database = Database(store, clock, scheduler, random.random, self.memory, value_bytes_max)
        self.held_bytes = 0  # Of the bodies and large values of all requests under way.
        self.closing = False
        self.metrics: Callable[[], tuple[str, bytes]] = lambda: ("text/plain; charset=utf-8", b"")
        """What /metrics answers: content type and text."""
        self.on_empty: Callable[[], None] = lambda: None  # Called when the last connection has gone.
        self.command_log = CommandLog()
        self.activity: Activity | None = None  # None in tests, and while the node is joining.
        self._dynamodb: Endpoint | None = None
        self._ring_version = -1  # The latest that was searched for tables.
        self._serves_data = not all(route.open for route in routes)  # A node that is joining only reports its health.
        self._router = Router(routes)
        self._connections_max = connections_max
        self._scheduler = scheduler
        self._life = secrets.token_hex(4)
        self._requests = 0
        self._failures = 0
        self._failures_until_ms = 0.0
        self._timer: Cancellable = scheduler.call_later(self.timeouts.sweep_ms, self._sweep)

    def __call__(self) -> HttpConnection:
        """A new connection's protocol object."""
        return HttpConnection(
            self,
            loop=self._loop,
            access_log=None,
            auto_decompress=False,
            keepalive_timeout=_NEVER_S,
            max_line_size=limits.HTTP_LINE_BYTES_MAX,
            max_field_size=limits.HTTP_FIELD_BYTES_MAX,
            max_headers=limits.HTTP_FIELDS_MAX,
            lingering_time=LINGERING_S,
        )

    def close(self) -> None:
        """Take no more requests; each connection ends with the answer to the one that it has begun. Idempotent."""
        self.closing = True
        self._timer.cancel()
        for connection in list(self.clients):
            if connection.between_requests() and not connection.head_bytes:
                connection.force_close()

    def abort(self) -> None:
        """Close everything at once."""
        self.close()
        for connection in list(self.clients):
            connection.abort()

    # For the connections and calls.

    def admit(self, connection: HttpConnection) -> bool:
        """Count a new connection in. If there are too many, the oldest stranger makes room."""
        if self.closing:
            return False
        if len(self.clients) >= self._connections_max:
            if not self._strangers:
                return False
            oldest = next(iter(self._strangers))
            self.forget(oldest)
            oldest.abort()
            self.store.count("strangers_dropped")
        self.clients[connection] = self._strangers[connection] = None
        connection.login = self.logins.initial
        return True

    def forget(self, connection: HttpConnection) -> None:
        self._strangers.pop(connection, None)
        if connection in self.clients:
            del self.clients[connection]
            if not self.clients:
                self.on_empty()

    def check_certificate(self, connection: HttpConnection) -> None:
        if connection.transport is not None and lacks_certificate(connection.transport):
            raise Problem("certificate-required", "connect with a certificate from a CA in tls_client_ca", close=True)

    def welcome(self, connection: HttpConnection, login: Login) -> None:
        """Note that a request of this connection has been let in."""
        if connection in self._strangers:
            del self._strangers[connection]
            take_in_more(connection.transport)
        if login != connection.login:  # Another user, another password, or the user has changed.
            connection.login = login
            self.logins.welcome(login, connection.address)

    def check_again(self, call: Call) -> None:
        """Raise a `Problem` if the user of `call` was deleted, or has lost the right to it, since it began."""
        login = self.logins.renewed(call.login)
        if login is None:
            self.logins.audit.login(call.account.name, call.connection.address, WRONG.message)
            raise _refused(WRONG)
        call.login = login
        self._check_right(call)

    def dynamodb(self) -> Endpoint | None:
        """None while the node is joining."""
        return self._dynamodb or (self._load_dynamodb() if self._serves_data else None)

    def log_slow(self, method: str, target: str, address: str, duration_ms: float) -> None:
        arguments, log = [part.encode(errors="backslashreplace") for part in ("HTTP", method, target)], self.command_log
        log.add(log.usage("http", False), arguments, duration_ms, self.clock.wall_ms(), address, b"")

    def next_request_id(self) -> str:
        """Unique in the life of this process, and among the lives of all nodes as far as 32 bits go."""
        self._requests += 1
        return f"{self._life}-{self._requests:x}"

    # Inside.

    def _request_of(
        self, message: RawRequestMessage, payload: Any, protocol: Any, writer: Any, task: Any
    ) -> web.BaseRequest:
        return web.BaseRequest(heads.in_origin_form(message), payload, protocol, writer, task, self._loop)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        request_id, started_ms = self._id_of(request), self.clock.monotonic_ms()
        try:
            response = await self._answer(request, request_id)
        except Problem as problem:
            if problem.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
                self._note_failure(request, problem, request_id)
            response = problem_answer(problem, request_id)
        except CallerError as error:
            response = problem_answer(Problem("bad-request", str(error)), request_id)
        except (asyncio.CancelledError, ConnectionError):
            raise
        except Exception:
            log.exception(
                "internal error while answering a %s; this is a bug", request.method, extra={"request_id": request_id}
            )
            bug = Problem("internal", "internal error. The node's log has details under this request's id", close=True)
            response = problem_answer(bug, request_id)
        if not response.prepared:
            response.headers["Quorate-Request-Id"] = request_id
            response.headers["Server"] = "Quorate"
            if self.closing:
                response.force_close()
        if self.command_log.is_slow(duration_ms := self.clock.monotonic_ms() - started_ms):
            self._log_slow(request, duration_ms)
        return response

    def _log_slow(self, request: web.BaseRequest, duration_ms: float) -> None:
        """Requests for keys are logged without their bodies."""
        target = request.headers.get("X-Amz-Target") or request.raw_path
        if _LOGGED_IF_SLOW.match(f"{request.method} {target}") or "X-Amz-Target" in request.headers:
            address = request.protocol.address if isinstance(request.protocol, HttpConnection) else ""
            self.log_slow(request.method, target, address, duration_ms)

    def _id_of(self, request: web.BaseRequest) -> str:
        """The id that the client gave the request, if it is one, so that its logs and these can be told together."""
        given = request.headers.get("X-Request-Id")
        if given is None or not _REQUEST_ID.fullmatch(given):
            return self.next_request_id()
        return given

    def _note_failure(self, request: web.BaseRequest, problem: Problem, request_id: str) -> None:
        """Log a request that failed, unless there are too many of them to read."""
        now_ms = self.clock.monotonic_ms()
        if now_ms >= self._failures_until_ms:
            if self._failures > FAILURES_LOGGED_MAX:
                log.warning("%d more requests failed, which are not logged", self._failures - FAILURES_LOGGED_MAX)
            self._failures, self._failures_until_ms = 0, now_ms + 1_000
        self._failures += 1
        if self._failures <= FAILURES_LOGGED_MAX:
            extra = {"request_id": request_id}
            log.warning("%s failed with %d: %s", request.method, problem.status, problem.detail[:256], extra=extra)

    async def _answer(self, request: web.BaseRequest, request_id: str) -> web.StreamResponse:
        connection = request.protocol
        assert isinstance(connection, HttpConnection)
        heads.check_size(request)
        headers = request.headers
        if request.method == "POST" and "X-Amz-Target" in headers and (endpoint := self.dynamodb()):
            try:
                return await endpoint.answer(connection, request, request_id)
            finally:
                connection.release()
        # As it was sent: the library's own idea of a path is decoded.
        path, _, query = request.raw_path.partition("?")
        compiled, segments, login = await self._find(connection, request, path)
        route = compiled.route
        if route.changes:
            self.guard.check_origin(headers.get("Origin"), headers.get("Host", ""))
        values = {
            parameter.name: parameter.convert(unescape(segment))
            for parameter, segment in zip(compiled.path, segments, strict=True)
        }
        need = Need.NOTHING if route.open else need_of(route)
        call = Call(self, connection, request, request_id, values, need, login)
        self._check_right(call)
        call.options = parse_query(query, compiled.query)
        for parameter in compiled.headers:
            _take_header(parameter.name, request, parameter.convert, call.options)
        if route.changes:
            refuse_ignored_fields(call)
        try:
            response = await (self._act(route, call) if need is Need.ACTION else route.handler(call))
            if type(response) is web.Response and need in (Need.READ, Need.WRITE):
                body = response.body
                if isinstance(body, bytes) and len(body) > limits.HTTP_PIECE_BYTES:
                    return await _send_long(call, response, body, route.changes)
            return response
        finally:
            connection.release()

    def _check_right(self, call: Call) -> None:
        try:
            check_right(call.need, call.account, call.path)
        except Problem:
            action = f"{call.request.method} {call.request.raw_path.partition('?')[0]}"
            self.logins.audit.denied(call.account.name, call.connection.address, action)
            raise

    async def _act(self, route: Route, call: Call) -> web.StreamResponse:
        """Run an operator's action, and log it with its result."""
        result = "unknown"
        try:
            response = await route.handler(call)
            result = "ok"
            return response
        except (Problem, CallerError) as error:
            result = str(error)
            raise
        finally:
            wanted = "" if call.document is None else msgspec.json.encode(call.document).decode()
            action = f"{route.method} {call.request.raw_path} {wanted}".rstrip()
            self.logins.audit.action(call.account.name, call.connection.address, action, result)

    async def _find(
        self, connection: HttpConnection, request: web.BaseRequest, path: str
    ) -> tuple[Compiled, list[str], Login]:
        """The route of a request that is let in, and whose request it is. Who is not let in does not learn which routes
        there are."""
        try:
            found = self._router.find(request.method, path)
        except Problem:
            await self._let_in(connection, request)
            raise
        return *found, NOBODY if found[0].route.open else await self._let_in(connection, request)

    async def _let_in(self, connection: HttpConnection, request: web.BaseRequest) -> Login:
        """Whose request it is. Raises a `Problem` unless it has the right credentials, or needs none and names this
        node."""
        self.check_certificate(connection)
        logins, host = self.logins, request.headers.get("Host")
        given = credentials_in(request.headers.get("Authorization", ""), logins.users)
        outcome: Outcome = logins.initial or _MISSING
        if given is not None:
            outcome = await answer_of(logins.check, *given, connection.address)
        if isinstance(outcome, Refusal):
            self.guard.check_host(host)
            raise _refused(outcome)
        if logins.initial is not None or not host:
            self.guard.check_host(host)
        self.welcome(connection, outcome)
        return outcome

    def _sweep(self) -> None:
        now_ms = self.now_ms = self.clock.monotonic_ms()
        for connection in list(self.clients):
            if connection.overdue(now_ms):
                connection.abort()
        self._timer = self._scheduler.call_later(self.timeouts.sweep_ms, self._sweep)
        if self._serves_data:
            self._keep_up_tables()

    def _keep_up_tables(self) -> None:
        """Tables need upkeep even if no client asks this node."""
        if self._dynamodb is not None:
            self._dynamodb.keep_up()
        elif self._ring_version != (version := self.store.ring().version):
            self._ring_version = version
            if any(name.startswith(BUCKET_PREFIX) for name in self.store.buckets()):
                self._load_dynamodb()

    def _load_dynamodb(self) -> Endpoint:
        from quorate.api.dynamodb.endpoint import Endpoint  # noqa: PLC0415 - most nodes never need it

        self._dynamodb = Endpoint(self)
        return self._dynamodb


async def _send_long(call: Call, response: web.Response, body: bytes, changes: bool) -> web.StreamResponse:
    """Send a long document like a large value, so that it counts in the clients' memory."""
    try:
        return await send(call, response.status, response.headers, body)
    except Problem:
        if changes:  # The refusal would report a change as not done.
            call.connection.give_way()
        raise


def _refused(refusal: Refusal) -> Problem:
    if refusal.retry_after_ms:
        headers = {"Retry-After": str(math.ceil(refusal.retry_after_ms / 1000))}
        return Problem("too-many-logins", f"{refusal.message}; try again later", headers, close=True)
    advice = "send Authorization: Basic, or Bearer PASSWORD for the user default"
    return Problem("authentication-required", f"{refusal.message}; {advice}", CHALLENGE, close=True)


def _take_header(name: str, request: web.BaseRequest, convert: Callable[[bytes], Any], options: dict[str, Any]) -> None:
    """Put the header's value into `options`, if it is there; raises `CallerError` if it is wrong or there twice."""
    found = request.headers.getall(name, ())
    if not found:
        return
    if len(found) > 1 and name not in ("If-Match", "If-None-Match"):
        raise CallerError(f"the header {name} is given twice")
    options[name] = convert(", ".join(found).encode("utf-8", "surrogateescape"))
