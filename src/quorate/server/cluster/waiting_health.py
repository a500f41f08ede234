"""Serves /healthz and /readyz while a node waits to join or rebuilds its store, and reports it as alive but not ready.

Otherwise Kubernetes would restart it again and again, and an operator could not tell a node that waits from one that
hangs. All other requests get the same 503 as /readyz, because a 404 would wrongly claim that a key is missing.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, cast

from aiohttp import web
from msgspec.structs import replace

from quorate.adapters.runtime.system import LoopScheduler, SystemClock
from quorate.api.http.call import Call
from quorate.api.http.handlers.health import readyz
from quorate.api.http.routes import HEALTH, ROUTES
from quorate.api.http_server import HttpServer
from quorate.interface.store import Store
from quorate.server.network.certificates import ClientTls
from quorate.server.network.client_ports import bind, open_port

CONNECTIONS_MAX: Final = 64
"""The limit of HTTP connections. It is low, because only health probes connect to a waiting node."""


class _NoStore:
    """Takes the place of the node in the HTTP server, until the node exists."""

    def __init__(self, doing: Callable[[], str]) -> None:
        self._activity = doing

    def lacking(self) -> str:
        """Return why this node is not ready."""
        return f"this node is {self._activity()}"

    def count(self, event: str) -> None:
        """Ignore the event, because a waiting node has no metrics."""


async def _answer_not_ready(call: Call) -> web.StreamResponse:
    return await readyz(call)


_ROUTES: Final = tuple(
    route if route in HEALTH else replace(route, handler=_answer_not_ready, open=True) for route in ROUTES
)


@asynccontextmanager
async def serve_health_checks(address: str, tls: ClientTls | None, doing: Callable[[], str]) -> AsyncIterator[None]:
    """Serve health checks on the HTTP port `address` while the block runs. Raises `StartupError`.

    `doing` returns the end of the sentence "This node is …".
    """
    scheduler = LoopScheduler(asyncio.get_running_loop())
    store = cast(Store, _NoStore(doing))
    http = HttpServer(store, SystemClock(), scheduler, connections_max=CONNECTIONS_MAX, routes=_ROUTES)
    if tls is not None:
        tls.follow_files(http.tasks)
    with bind(address, "HTTP client") as listener:
        server = await open_port("http", listener, http, CONNECTIONS_MAX, tls, store.count)
        try:
            yield
        finally:
            server.close()
            http.abort()
            scheduler.close()
