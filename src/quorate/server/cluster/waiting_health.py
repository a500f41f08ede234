"""Serves /healthz and /readyz while a node waits to join or rebuilds its store, and reports it as alive but not ready.

Otherwise Kubernetes would restart it again and again, and an operator could not tell a node that waits from one that
hangs. All other requests get the same 503 as /readyz, because a 404 would wrongly claim that a key is missing.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from typing import Final, cast

from aiohttp import web

from quorate.adapters.runtime.system import LoopScheduler, SystemClock
from quorate.api.http.call import problem_response
from quorate.api.http.connection import HttpConnection
from quorate.api.http.direct import DirectRequest
from quorate.api.http.direct_run import DirectRun
from quorate.api.http.problems import Problem
from quorate.api.http.routes import HEALTH
from quorate.api.http_server import HttpServer
from quorate.interface.store import Store
from quorate.server.network.admin_ports import AdminPorts, for_admin_port
from quorate.server.network.certificates import CHECK_INTERVAL_MS, ClientTls
from quorate.server.network.client_ports import AcceptedClients, Listener, Port, bind

CONNECTIONS_MAX: Final = 64
"""The limit of HTTP connections. It is low, because only health probes connect to a waiting node."""


class _NoPressure:
    def capacity(self) -> _NoPressure:
        return self

    def limit(self) -> int:
        return CONNECTIONS_MAX

    def network_ms(self) -> float:
        return 0.0

    def is_rejoining(self) -> bool:
        return False

    def is_time_in_doubt(self) -> bool:
        return False

    def has_just_stalled(self) -> bool:
        return False


class _NoStore:
    """Takes the place of the node in the HTTP server, until the node exists."""

    def __init__(self, unready_reason: Callable[[], str]) -> None:
        self._unready_reason = unready_reason
        self.pressure = _NoPressure()

    def unready_reason(self, bucket: bytes | None = None) -> str:
        return self._unready_reason()

    def count(self, event: str) -> None:
        """Ignore the event, because a waiting node has no metrics."""


class _WaitingServer(HttpServer):
    """Closes the connection after each response, so that the client's next request can reach a node that serves."""

    def answer_directly(self, connection: HttpConnection, request: DirectRequest) -> None:
        DirectRun(connection, self._refuse()).start()

    async def _handle_request(self, request: web.BaseRequest) -> web.StreamResponse:
        is_health_check = request.method in ("GET", "HEAD") and any(request.path == route.path for route in HEALTH)
        response = await (super()._handle_request(request) if is_health_check else self._refuse())
        response.force_close()
        return response

    async def _refuse(self) -> web.Response:
        """Refuse a request without looking at it: an error about its method, path or fields would not be retried."""
        request_id = self.next_request_id()
        headers = {"Retry-After": "1", "Quorate-Request-Id": request_id, "Server": "Quorate"}
        return problem_response(Problem("unavailable", self.store.unready_reason(), headers, close=True), request_id)


@contextmanager
def health_server(tls: ClientTls | None, unready_reason: Callable[[], str]) -> Iterator[HttpServer]:
    """Provide an HTTP server that is alive, but not ready."""
    scheduler = LoopScheduler(asyncio.get_running_loop())
    store = cast(Store, _NoStore(unready_reason))
    http = _WaitingServer(store, SystemClock(), scheduler, connections_max=CONNECTIONS_MAX, routes=HEALTH)
    if tls is not None:
        # This starts a thread, so give a supervisor the time to fork its workers first.
        scheduler.call_later(CHECK_INTERVAL_MS, partial(tls.follow_files, http.tasks))
    try:
        yield http
    finally:
        http.abort()
        scheduler.close()


@asynccontextmanager
async def serve_health_checks(
    address: str, tls: ClientTls | None, doing: Callable[[], str], shared_address: str = ""
) -> AsyncIterator[None]:
    """Serve health checks on the HTTP port `address`, any shared one, and their admin ports, while the block runs.

    `doing` returns the end of the sentence "This node is …". Raises `StartupError`.
    """
    with health_server(tls, lambda: f"this node is {doing()}") as http, ExitStack() as stack:
        main = [("http", each) for each in (address, shared_address) if each]

        def open_port(listener: Listener) -> None:
            connect = for_admin_port(http) if listener.admin_of else http
            port = Port(listener, AcceptedClients("http", connect, CONNECTIONS_MAX, tls, http.store.count), http.queue)
            stack.callback(port.close)

        for kind, each in main:
            open_port(Listener(kind, stack.enter_context(bind(each, "HTTP client"))))
        AdminPorts(stack, main).serve(http.tasks, open_port)
        yield
