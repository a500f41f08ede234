"""The HTTP server, which takes each request through authentication, routing and validation to its handler.

Each step can refuse the request with a `Problem`, and every response has a request id. When the server stops, idle
connections close immediately, and the others after their current response.

It uses aiohttp's low-level server. aiohttp's router decodes a path before splitting it, which breaks keys with slashes,
and would cost a third of the throughput.
"""

from __future__ import annotations

import asyncio
import logging
import re
from http import HTTPStatus
from typing import Any

import msgspec
from aiohttp import web
from aiohttp.http import RawRequestMessage
from multidict import CIMultiDict, CIMultiDictProxy

from quorate.api.http.bodies import send
from quorate.api.http.call import Call, await_callback, problem_response
from quorate.api.http.connection import DynamoDbEndpoint, HttpConnection, ServerState, head_too_large_problem
from quorate.api.http.guard import login_problem, parse_credentials
from quorate.api.http.handlers.conditions import refuse_ignored_fields
from quorate.api.http.parameters import parse_query, unescape
from quorate.api.http.problems import Problem, problem_of_failure
from quorate.api.http.routes import ROUTES
from quorate.api.http.routing import Route, Router
from quorate.api.logins import ANONYMOUS, Login, Outcome, Refusal
from quorate.base import limits
from quorate.base.admission.limit import ABANDONED
from quorate.base.errors import CallerError
from quorate.base.ports import Clock, Scheduler
from quorate.base.tasks import Tasks
from quorate.data.rights import Need
from quorate.interface.store import Store
from quorate.metadata.table_names import BUCKET_PREFIX

FAILURES_LOGGED_MAX = 10
"""The most failed requests that are logged in one second."""
_LOGGED_IF_SLOW = re.compile(r"\w+ /v1/buckets/[^/]+/(keys|entry|range|transaction)\b|GET /v1/buckets/[^/]+/indexes/")
"""The requests that go to the slow log. Listings, operators' actions and change feeds are expected to take long."""
_ABSOLUTE_URL_PATTERN = re.compile(r"https?://([^/?#@]+)/?((?<=/).*|\?.*|)", re.IGNORECASE | re.DOTALL)
_REQUEST_LINE_OVERHEAD = len("  HTTP/1.1\r\n\r\n")
_HEADER_FIELD_OVERHEAD = len(":\r\n")
_VALID_REQUEST_ID = re.compile(r"[0-9A-Za-z._:@+-]{1,64}")
LINGERING_S = 2.0
"""How long the rest of a refused body is read and discarded, so that its sender receives the error."""
_RECHECK_MS = 20
_KEEPALIVE_DISABLED_S = 10 * 365 * 86_400
"""Disables aiohttp's idle timer, which does not see the requests that bypass aiohttp. `HttpConnection.overdue` closes
idle connections."""
_NO_PASSWORD_GIVEN = Refusal("no password was given")
log = logging.getLogger("quorate.http")


class HttpServer(ServerState, web.Server):
    """The protocol factory for `loop.create_server`. Create it in the running loop, with `ServerState`'s arguments."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        scheduler: Scheduler,
        password: str | None = None,
        *,
        routes: tuple[Route, ...] = ROUTES,
        **options: Any,
    ) -> None:
        super().__init__(store, clock, scheduler, password, **options)
        web.Server.__init__(self, self._handle_request, request_factory=self._make_request)
        self._dynamodb: DynamoDbEndpoint | None = None
        self._ring_version = -1  # The version of the last ring that was searched for DynamoDB tables.
        self._serves_data = not all(route.open for route in routes)  # A node that is joining only reports its health.
        self._router = Router(routes)
        self._recent_failure_count = 0
        self._failure_window_end_ms = 0.0
        self.tasks = Tasks(clock, scheduler)
        self.tasks.add("http-timeouts", self._abort_overdue_clients, self.timeouts.sweep_ms)
        if self._serves_data:
            self.tasks.add(
                "dynamodb-tables", self._run_table_upkeep, self.timeouts.sweep_ms, self._table_upkeep_progress
            )
        self.tasks.start()

    def __call__(self) -> HttpConnection:
        return HttpConnection(
            self,
            loop=self._loop,
            access_log=None,
            auto_decompress=False,
            keepalive_timeout=_KEEPALIVE_DISABLED_S,
            max_line_size=limits.HTTP_LINE_BYTES_MAX,
            max_field_size=limits.HTTP_FIELD_BYTES_MAX,
            max_headers=limits.HTTP_FIELDS_MAX,
            lingering_time=LINGERING_S,
        )

    def close(self) -> None:
        """Stop accepting requests. Each connection closes after its current response. It is idempotent."""
        self.closing = True
        self.tasks.stop()
        for connection in list(self.clients):
            if connection.between_requests() and not connection.head_bytes:
                connection.force_close()

    def abort(self) -> None:
        self.close()
        for connection in list(self.clients):
            connection.abort()

    def dynamodb(self) -> DynamoDbEndpoint | None:
        return self._dynamodb or (self._load_dynamodb() if self._serves_data else None)

    def _make_request(
        self, message: RawRequestMessage, payload: Any, protocol: Any, writer: Any, task: Any
    ) -> web.BaseRequest:
        return web.BaseRequest(_in_origin_form(message), payload, protocol, writer, task, self._loop)

    async def _handle_request(self, request: web.BaseRequest) -> web.StreamResponse:
        request_id, started_ms = self._choose_request_id(request), self.clock.monotonic_ms()
        try:
            response = await self._dispatch_request(request, request_id)
        except Problem as problem:
            if problem.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
                self._log_failure(request, problem, request_id)
            response = problem_response(problem, request_id)
        except CallerError as error:
            response = problem_response(Problem("bad-request", str(error)), request_id)
        except (asyncio.CancelledError, ConnectionError):
            raise
        except Exception:
            log.exception(
                "internal error while answering a %s; this is a bug", request.method, extra={"request_id": request_id}
            )
            bug = Problem("internal", "internal error. The node's log has details under this request's id", close=True)
            response = problem_response(bug, request_id)
        if not response.prepared:
            response.headers["Quorate-Request-Id"] = request_id
            response.headers["Server"] = "Quorate"
            if self.closing:
                response.force_close()
        if self.command_log.is_slow(duration_ms := self.clock.monotonic_ms() - started_ms):
            self._log_slow(request, duration_ms)
        return response

    def _log_slow(self, request: web.BaseRequest, duration_ms: float) -> None:
        """Add a slow request to the slow log, without its body, if it is one that reads or writes keys."""
        target = request.headers.get("X-Amz-Target") or request.raw_path
        if _LOGGED_IF_SLOW.match(f"{request.method} {target}") or "X-Amz-Target" in request.headers:
            address = request.protocol.address if isinstance(request.protocol, HttpConnection) else ""
            self.log_slow(request.method, target, address, duration_ms)

    def _choose_request_id(self, request: web.BaseRequest) -> str:
        """Return the request's id. A valid `X-Request-Id` is reused, so that the client's logs match the node's."""
        given = request.headers.get("X-Request-Id")
        if given is None or not _VALID_REQUEST_ID.fullmatch(given):
            return self.next_request_id()
        return given

    def _log_failure(self, request: web.BaseRequest, problem: Problem, request_id: str) -> None:
        """Log a failed request, up to `FAILURES_LOGGED_MAX` in a second."""
        now_ms = self.clock.monotonic_ms()
        if now_ms >= self._failure_window_end_ms:
            if self._recent_failure_count > FAILURES_LOGGED_MAX:
                log.warning(
                    "%d more requests failed, which are not logged", self._recent_failure_count - FAILURES_LOGGED_MAX
                )
            self._recent_failure_count, self._failure_window_end_ms = 0, now_ms + 1_000
        self._recent_failure_count += 1
        if self._recent_failure_count <= FAILURES_LOGGED_MAX:
            extra = {"request_id": request_id}
            log.warning("%s failed with %d: %s", request.method, problem.status, problem.detail[:256], extra=extra)

    async def _dispatch_request(self, request: web.BaseRequest, request_id: str) -> web.StreamResponse:
        connection = request.protocol
        assert isinstance(connection, HttpConnection)
        _check_head_size(request)
        waited_ms = 0
        while connection.must_wait() and waited_ms < limits.COMMAND_WAIT_MS_MAX:
            await asyncio.sleep(_RECHECK_MS / 1000)
            waited_ms += _RECHECK_MS
        headers = request.headers
        if request.method == "POST" and "X-Amz-Target" in headers and (endpoint := self.dynamodb()):
            # The dashboard cannot sign its requests, so it logs in as it does for every other route.
            is_from_page = "Origin" in headers and not headers.get("Authorization", "").startswith("AWS")
            user = await self._authenticate(connection, request) if is_from_page else None
            try:
                return await endpoint.answer(connection, request, request_id, user)
            finally:
                connection.turn.end()
                connection.release()
        # Use the raw path, because `request.path` is already percent-decoded.
        path, _, query = request.raw_path.partition("?")
        route, segments, login = await self._authenticate_and_route(connection, request, path)
        if route.changes:
            self.guard.check_origin(headers.get("Origin"), headers.get("Host", ""))
        values = {
            parameter.name: parameter.convert(unescape(segment))
            for parameter, segment in zip(route.in_path, segments, strict=True)
        }
        need = Need.NOTHING if route.open else route.need
        call = Call(self, connection, request, request_id, values, need, login)
        call.check_right(need, values.get("bucket", b""))
        call.options = parse_query(query, route.in_query)
        _parse_header_options(call, route)
        if route.changes:
            refuse_ignored_fields(call)
            if connection.presence.gave_up():
                raise problem_of_failure(ABANDONED)
        call.check_written_key()
        call.needs_turn = uses_data = need in (Need.READ, Need.WRITE)
        try:
            if uses_data and request.content.is_eof():  # Otherwise `read_body` waits for the turn.
                await call.take_turn()
            response = await (self._run_audited_action(route, call) if need is Need.ACTION else route.handler(call))
            if uses_data:
                connection.user_counts.sent_bytes += response.content_length or 0
            if type(response) is web.Response and uses_data:
                body = response.body
                if isinstance(body, bytes) and len(body) > limits.HTTP_PIECE_BYTES:
                    return await _send_long_document(call, response, body, route.changes)
            return response
        finally:
            if uses_data:
                _count_request(call)
                connection.turn.end()
            connection.release()

    async def _run_audited_action(self, route: Route, call: Call) -> web.StreamResponse:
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

    async def _authenticate_and_route(
        self, connection: HttpConnection, request: web.BaseRequest, path: str
    ) -> tuple[Route, tuple[str, ...], Login]:
        """Authenticate a request and find its route. An unauthenticated client does not learn which routes exist."""
        try:
            found = self._router.find(request.method, path)
        except Problem:
            await self._authenticate(connection, request)
            raise
        return *found, ANONYMOUS if found[0].open else await self._authenticate(connection, request)

    async def _authenticate(self, connection: HttpConnection, request: web.BaseRequest) -> Login:
        """Authenticate a request, or raise `Problem`. If the cluster has no password, the request's host name is
        checked instead."""
        self.check_certificate(connection)
        logins, host = self.logins, request.headers.get("Host")
        given = parse_credentials(request.headers.get("Authorization", ""), logins.users)
        outcome: Outcome = logins.initial or _NO_PASSWORD_GIVEN
        if given is not None:
            outcome = await await_callback(logins.check, *given, connection.address)
        if isinstance(outcome, Refusal):
            self.guard.check_host(host)
            raise login_problem(outcome)
        if logins.initial is not None or not host:
            self.guard.check_host(host)
        self.mark_authenticated(connection, outcome)
        return outcome

    def _abort_overdue_clients(self) -> float:
        now_ms = self.now_ms = self.clock.monotonic_ms()
        for connection in list(self.clients):
            if connection.overdue(now_ms):
                connection.abort()
        return self.timeouts.sweep_ms

    def _table_upkeep_progress(self) -> str:
        return "" if self._dynamodb is None else self._dynamodb.upkeep_progress()

    async def _run_table_upkeep(self) -> float:
        """Run the background work on DynamoDB tables, which is needed even if no client uses this node for them."""
        if self._dynamodb is not None:
            await self._dynamodb.keep_up()
        elif self._ring_version != (version := self.store.ring().version):
            self._ring_version = version
            if any(name.startswith(BUCKET_PREFIX) for name in self.store.buckets()):
                self._load_dynamodb()
        return self.timeouts.sweep_ms

    def _load_dynamodb(self) -> DynamoDbEndpoint:
        from quorate.api.dynamodb.endpoint import Endpoint  # noqa: PLC0415 - most nodes never need it

        self._dynamodb = Endpoint(self)
        return self._dynamodb


def _count_request(call: Call) -> None:
    counts = call.connection.user_counts
    size_bytes = call.request.content.total_bytes if call.request.body_exists else 0
    counts.received_bytes += size_bytes
    if (weight := counts.count_command()) and "bucket" in call.path:
        counts.add_sample(weight, size_bytes, call.path["bucket"], call.need is Need.WRITE)


def _in_origin_form(message: RawRequestMessage) -> RawRequestMessage:
    """If the request's target is an absolute URL, move its host into the Host header (RFC 9112, section 3.2.2)."""
    match = None if message.path.startswith("/") else _ABSOLUTE_URL_PATTERN.fullmatch(message.path)
    if match is None:
        return message
    headers = CIMultiDict(message.headers)
    headers["Host"] = match[1]
    return message._replace(path=f"/{match[2]}", url=message.url.relative(), headers=CIMultiDictProxy(headers))


def _check_head_size(request: web.BaseRequest) -> None:
    """Raise `Problem` if the head is too large. `HttpConnection` cannot measure the heads of pipelined requests."""
    size = len(request.method) + len(request.raw_path) + _REQUEST_LINE_OVERHEAD
    for name, value in request.raw_headers:
        size += len(name) + len(value) + _HEADER_FIELD_OVERHEAD
    if size > limits.HTTP_HEAD_BYTES_MAX:
        raise head_too_large_problem()


async def _send_long_document(call: Call, response: web.Response, body: bytes, changes: bool) -> web.StreamResponse:
    """Send a long JSON document in the same way as a large value, so that it is charged to the clients' memory
    budget."""
    try:
        return await send(call, response.status, response.headers, body)
    except Problem:
        if changes:  # The change is already done, and a 503 would claim otherwise. Close the connection instead.
            call.connection.give_way()
        raise


def _parse_header_options(call: Call, route: Route) -> None:
    """Convert the route's headers that are present into options. Raises `CallerError` if one is invalid or repeated."""
    for parameter in route.in_headers:
        found = call.request.headers.getall(parameter.name, ())
        if len(found) > 1 and parameter.name not in ("If-Match", "If-None-Match"):
            raise CallerError(f"the header {parameter.name} is given twice. Send it once")
        if found:
            call.options[parameter.name] = parameter.convert(", ".join(found).encode("utf-8", "surrogateescape"))
