"""The HTTP server. It passes each request to `api.http.dispatch`, and runs the connections' background tasks.

When the server stops, idle connections close immediately, and the others after their current response.

It uses aiohttp's low-level server. aiohttp's router decodes a path before splitting it, which breaks keys with slashes,
and would cost a third of the throughput.
"""

import re
from typing import Any

from aiohttp import web
from aiohttp.http import RawRequestMessage
from multidict import CIMultiDict, CIMultiDictProxy

from quorate.api.http.call import ShortResponse
from quorate.api.http.connection import DynamoDbEndpoint, HttpConnection, ServerState
from quorate.api.http.direct import DirectRequest
from quorate.api.http.direct_run import DirectRun
from quorate.api.http.dispatch import Dispatcher
from quorate.api.http.routes import ROUTES
from quorate.api.http.routing import Route, Router
from quorate.base import limits
from quorate.base.ports import Clock, Scheduler
from quorate.base.tasks import Tasks
from quorate.interface.store import Store
from quorate.metadata.table_names import BUCKET_PREFIX

_ABSOLUTE_URL_PATTERN = re.compile(r"https?://([^/?#@]+)/?((?<=/).*|\?.*|)", re.IGNORECASE | re.DOTALL)
LINGERING_S = 2.0
"""How long the rest of a refused body is read and discarded, so that its sender receives the error."""
_KEEPALIVE_DISABLED_S = 10 * 365 * 86_400
"""Disables aiohttp's idle timer, which does not see the requests that bypass aiohttp. `HttpConnection.overdue` closes
idle connections."""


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
        self._dispatcher = Dispatcher(self, Router(routes))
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

    def answer_directly(self, connection: HttpConnection, request: DirectRequest) -> None:
        if request.is_dynamodb:
            assert self._dynamodb is not None
            self._dynamodb.answer_directly(connection, request.headers, request.body)
        else:
            DirectRun(connection, self._dispatcher.respond(connection, request)).start()

    def _make_request(
        self, message: RawRequestMessage, payload: Any, protocol: Any, writer: Any, task: Any
    ) -> web.BaseRequest:
        return web.BaseRequest(_in_origin_form(message), payload, protocol, writer, task, self._loop)

    async def _handle_request(self, request: web.BaseRequest) -> web.StreamResponse:
        connection = request.protocol
        assert isinstance(connection, HttpConnection)
        response = await self._dispatcher.respond(connection, request)
        if isinstance(response, ShortResponse):
            response = web.Response(status=response.status, headers=response.headers, body=response.body)
        if not response.prepared:
            response.headers["Server"] = "Quorate"
            if self.closing:
                response.force_close()
        return response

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


def _in_origin_form(message: RawRequestMessage) -> RawRequestMessage:
    """If the request's target is an absolute URL, move its host into the Host header (RFC 9112, section 3.2.2)."""
    match = None if message.path.startswith("/") else _ABSOLUTE_URL_PATTERN.fullmatch(message.path)
    if match is None:
        return message
    headers = CIMultiDict(message.headers)
    headers["Host"] = match[1]
    return message._replace(path=f"/{match[2]}", url=message.url.relative(), headers=CIMultiDictProxy(headers))
