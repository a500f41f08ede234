"""Takes each request through authentication, routing and validation to its handler.

Each step can refuse the request with a `Problem`, and every response has a request id. The steps are the same whether
aiohttp or `direct` has parsed the request.
"""

import asyncio
import logging
import re
from collections.abc import Awaitable
from http import HTTPStatus
from typing import Any, Final

import msgspec
from aiohttp import web
from multidict import CIMultiDict, MultiMapping

from quorate.api.http.audited_writes import run_audited_write
from quorate.api.http.bodies import send
from quorate.api.http.call import ALONE_HEADER, Call, Request, Response, ShortResponse, await_callback, problem_response
from quorate.api.http.client_names import tool_of
from quorate.api.http.connection import HttpConnection, ServerState, head_too_large_problem
from quorate.api.http.direct import DirectRequest
from quorate.api.http.escapes import unescape
from quorate.api.http.framing import check_framing
from quorate.api.http.guard import login_problem, parse_credentials
from quorate.api.http.handlers.conditions import refuse_ignored_fields
from quorate.api.http.parameters import parse_query
from quorate.api.http.problems import Problem, problem_of_failure
from quorate.api.http.routing import Route, Router
from quorate.api.logins import ANONYMOUS, Login, Outcome, Refusal
from quorate.base import limits
from quorate.base.admission.limit import ABANDONED
from quorate.base.errors import CallerError
from quorate.base.failure import error_code
from quorate.base.reply_codes import word_of
from quorate.data.rights import Need

FAILURES_LOGGED_MAX: Final = 10
"""The most failed requests that are logged in one second."""
_LOGGED_IF_SLOW: Final = re.compile(
    r"\w+ /v1/buckets/[^/]+/(keys|entry|range|transaction)\b|GET /v1/buckets/[^/]+/indexes/"
)
"""The requests that go to the slow log. Listings, operators' actions and change feeds are expected to take long."""
_REQUEST_LINE_OVERHEAD: Final = len("  HTTP/1.1\r\n\r\n")
_HEADER_FIELD_OVERHEAD: Final = len(":\r\n")
_VALID_REQUEST_ID: Final = re.compile(r"[0-9A-Za-z._:@+-]{1,64}")
_RECHECK_MS: Final = 20
_PAGE_PATHS: Final = ("/", "/ui", "/ui/")
_NO_PASSWORD_GIVEN: Final = Refusal("no password was given")
log = logging.getLogger("quorate.http")


class Dispatcher:
    """Answers the requests of all connections of one server."""

    def __init__(self, server: ServerState, router: Router) -> None:
        self._server: Final = server
        self._router: Final = router
        self._write_log: Final = server.logins.audit.writes
        self._recent_failure_count = 0
        self._failure_window_end_ms = 0.0

    async def respond(self, connection: HttpConnection, request: Request) -> Response:
        """Return the response, which the caller must send unless it was streamed. Raises `ConnectionError`."""
        clock = self._server.clock
        request_id, started_ms = self._choose_request_id(request), clock.monotonic_ms()
        response: Response
        try:
            if isinstance(request, DirectRequest):
                response = await self._run_route(connection, request, request_id)
            else:
                response = await self._run_any_request(connection, request, request_id)
        except Problem as problem:
            if problem.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
                self._log_failure(request, problem, request_id)
            response = problem_response(problem, request_id)
        except CallerError as error:
            refusal = Problem("bad-request", str(error), code=word_of(error_code(error)))
            response = problem_response(refusal, request_id)
        except ConnectionError:
            raise
        except Exception:
            log.exception(
                "internal error while answering a %s; this is a bug", request.method, extra={"request_id": request_id}
            )
            bug = Problem("internal", "internal error. The node's log has details under this request's id", close=True)
            response = problem_response(bug, request_id)
        if isinstance(response, ShortResponse) or not response.prepared:
            response.headers["Quorate-Request-Id"] = request_id
        if self._server.command_log.is_slow(clock.monotonic_ms() - started_ms):
            self._log_slow(connection, request, started_ms)
        return response

    async def _run_any_request(self, connection: HttpConnection, request: web.BaseRequest, request_id: str) -> Response:
        """Run a request that aiohttp has parsed. A direct one has a small head, need not wait, and is for a key."""
        _check_head_size(request)
        check_framing(request)
        waited_ms = 0
        while connection.must_wait() and waited_ms < limits.COMMAND_WAIT_MS_MAX:
            await asyncio.sleep(_RECHECK_MS / 1000)
            waited_ms += _RECHECK_MS
        headers = request.headers
        endpoint = self._server.dynamodb() if request.method == "POST" and "X-Amz-Target" in headers else None
        if endpoint is None:
            return await self._run_route(connection, request, request_id)
        # The dashboard cannot sign its requests, so it logs in as it does for every other route.
        is_from_page = "Origin" in headers and not headers.get("Authorization", "").startswith("AWS")
        user = await self._authenticate(connection, request) if is_from_page else None
        try:
            return await endpoint.answer(connection, request, request_id, user)
        finally:
            connection.turn.end()
            connection.release()

    async def _run_route(self, connection: HttpConnection, request: Request, request_id: str) -> Response:
        # Use the raw path, because `request.path` is already percent-decoded.
        path, _, query = request.raw_path.partition("?")
        found = self._find_route(request.method, path)
        if isinstance(found, Problem):
            # An unauthenticated client does not learn which routes exist.
            await self._authenticate(connection, request)
            raise found
        route, segments = found
        login = ANONYMOUS if route.open else await self._authenticate(connection, request)
        call = self._validate(connection, request, request_id, login, route, segments, query)
        need = call.need
        call.needs_turn = uses_data = need is Need.READ or need is Need.WRITE
        weight = connection.user_counts.count_command() if uses_data else 0
        if weight:
            call.used_keys = {}
        try:
            if uses_data and call.has_arrived():  # Otherwise `read_body` waits for the turn.
                await call.take_turn()
            response = await self._start_handler(route, call)
            if call.was_alone:
                response.headers[ALONE_HEADER] = "true"
            if isinstance(response, ShortResponse):
                connection.user_counts.sent_bytes += len(response.body) if uses_data else 0
            elif uses_data:
                connection.user_counts.sent_bytes += response.content_length or 0
                body = response.body if type(response) is web.Response else None
                if isinstance(body, bytes) and len(body) > limits.HTTP_PIECE_BYTES:
                    return await _send_long_document(call, response, body, route.changes)
            return response
        finally:
            if uses_data:
                _count_request(call, weight)
                connection.turn.end()
            connection.release()

    def _start_handler(self, route: Route, call: Call) -> Awaitable[Response]:
        if call.need is Need.ACTION:
            return self._run_audited_action(route, call)
        if call.need is Need.WRITE and (self._write_log.has_audited_buckets or tool_of(call.request.headers)):
            return run_audited_write(route, call)
        return route.handler(call)

    def _find_route(self, method: str, path: str) -> tuple[Route, tuple[str, ...]] | Problem:
        try:
            return self._router.find(method, path)
        except Problem as problem:
            return problem

    def _validate(
        self,
        connection: HttpConnection,
        request: Request,
        request_id: str,
        login: Login,
        route: Route,
        segments: tuple[str, ...],
        query: str,
    ) -> Call:
        """Check an authenticated request's origin, rights and parameters. Raises `Problem` or `CallerError`."""
        headers, changes = request.headers, route.changes
        if changes:
            self._server.guard.check_origin(headers.get("Origin"), headers.get("Host", ""))
        values: dict[str, Any] = {}
        for place, parameter in enumerate(route.in_path):
            values[parameter.name] = parameter.convert(unescape(segments[place]))
        need = Need.NOTHING if route.open else route.need
        call = Call(self._server, connection, request, request_id, values, need, login)
        call.check_right(need, values.get("bucket", b""))
        if query:
            call.options = parse_query(query, route.in_query)
        _parse_header_options(call, route)
        if changes:
            refuse_ignored_fields(call)
            if connection.presence.gave_up():
                raise problem_of_failure(ABANDONED)
        call.check_named_key()
        call.check_written_key()
        return call

    async def _authenticate(self, connection: HttpConnection, request: Request) -> Login:
        """Authenticate a request, or raise `Problem`. If the cluster has no password, the request's host name is
        checked instead."""
        server = self._server
        server.check_certificate(connection)
        logins, host = server.logins, request.headers.get("Host")
        given = parse_credentials(request.headers.get("Authorization", ""), logins.users)
        outcome: Outcome = logins.initial or _NO_PASSWORD_GIVEN
        if given is not None:
            outcome = await await_callback(logins.check, given[0], given[1], connection.address)
        elif connection.certified is not None:
            unnamed = Refusal(connection.certified.fault or "the certificate names no user, and no password was given")
            outcome = server.login_by_certificate(connection, _without_link_source(request)) or unnamed
        if isinstance(outcome, Refusal):
            server.guard.check_host(host)
            raise login_problem(outcome)
        if logins.initial is not None or not host:
            server.guard.check_host(host)
        server.mark_authenticated(connection, outcome)
        return outcome

    async def _run_audited_action(self, route: Route, call: Call) -> Response:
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
            self._server.logins.audit.action(call.account.name, call.connection.address, action, result)

    def _log_slow(self, connection: HttpConnection, request: Request, started_ms: float) -> None:
        """Add a slow request to the slow log, without its body, if it is one that reads or writes keys."""
        target = request.headers.get("X-Amz-Target") or request.raw_path
        if _LOGGED_IF_SLOW.match(f"{request.method} {target}") or "X-Amz-Target" in request.headers:
            self._server.log_slow(connection, request.headers, started_ms, request.method, target)

    def _choose_request_id(self, request: Request) -> str:
        """Return the request's id. A valid `X-Request-Id` is reused, so that the client's logs match the node's."""
        given = request.headers.get("X-Request-Id")
        if given is None or not _VALID_REQUEST_ID.fullmatch(given):
            return self._server.next_request_id()
        return given

    def _log_failure(self, request: Request, problem: Problem, request_id: str) -> None:
        """Log a failed request, up to `FAILURES_LOGGED_MAX` in a second."""
        now_ms = self._server.clock.monotonic_ms()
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


def _without_link_source(request: Request) -> MultiMapping[str]:
    """Return the request's headers, but let other sites link to the dashboard. Its page has no data."""
    headers = request.headers
    if request.method == "GET" and request.raw_path in _PAGE_PATHS and headers.get("Sec-Fetch-Mode") == "navigate":
        return CIMultiDict(Host=headers.get("Host", ""))
    return headers


def _count_request(call: Call, weight: int) -> None:
    """`weight` is 0 unless the request is sampled."""
    counts, size_bytes = call.connection.user_counts, call.received_bytes()
    counts.received_bytes += size_bytes
    if weight and "bucket" in call.path:
        counts.add_sample(weight, size_bytes, call.path["bucket"], call.need is Need.WRITE)
    if call.used_keys:
        call.server.note_key_client(call.connection, call.request.headers, call.account.name, call.used_keys, weight)


def _check_head_size(request: web.BaseRequest) -> None:
    """Raise `Problem` if the head is too large. `HttpConnection` cannot measure the heads of pipelined requests."""
    size = len(request.method) + len(request.raw_path) + _REQUEST_LINE_OVERHEAD
    for name, value in request.raw_headers:
        size += len(name) + len(value) + _HEADER_FIELD_OVERHEAD
    if size > limits.HTTP_HEAD_BYTES_MAX:
        raise head_too_large_problem()


async def _send_long_document(
    call: Call, response: web.StreamResponse, body: bytes, changes: bool
) -> web.StreamResponse:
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
    headers = call.request.headers
    for parameter in route.in_headers:
        if parameter.name not in headers:
            continue
        found = headers.getall(parameter.name)
        if len(found) > 1 and parameter.name not in ("If-Match", "If-None-Match"):
            raise CallerError(f"the header {parameter.name} is given twice. Send it once")
        call.options[parameter.name] = parameter.convert(", ".join(found).encode("utf-8", "surrogateescape"))
