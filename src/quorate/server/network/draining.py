"""Closes client connections after their pending replies are sent.

A plain connection closes when its output is sent. A TLS connection stays until the client confirms the close, which
idle clients never do, so the node polls for unsent output.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Final

from quorate.api.http.server import HttpServer
from quorate.api.resp.server import RespServer
from quorate.api.sockets import has_all

DRAIN_MS: Final = 2_000
POPS_DRAIN_MS: Final = 20_000
"""How long a stopping node waits for in-doubt pops and transactions. The files in `deploy/` allow 30 s for a stop."""
_LOOK_AGAIN_S: Final = 0.02
_LAST_BYTES_S: Final = 0.1
"""A final wait for TLS connections, because the event loop does not report when their last 64 KiB are sent."""

log = logging.getLogger("quorate.server")


async def drain(server: RespServer | HttpServer) -> None:
    """Finish the requests in progress and send their replies, for at most `DRAIN_MS`. Then close all connections."""
    empty = asyncio.Event()
    server.on_empty = empty.set
    what = "HTTP clients" if isinstance(server, HttpServer) else "clients"
    clients = server.clients if isinstance(server, HttpServer) else server.connections

    def waiting() -> int:
        there = server.clients if isinstance(server, HttpServer) else server.connections.values()
        return sum(not has_all(client.transport) for client in there)

    log.info("stopping: %d %s are connected", len(clients), what)
    server.close()
    if isinstance(server, RespServer):
        await _finish_pops(server, POPS_DRAIN_MS)
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + DRAIN_MS / 1000
    while waiting() and now_s() < until_s:
        with suppress(TimeoutError):
            await asyncio.wait_for(empty.wait(), _LOOK_AGAIN_S)
    if left := waiting():
        log.warning("%d %s did not take their replies in time", left, what)
    elif clients:
        await asyncio.sleep(_LAST_BYTES_S)
    server.abort()
    if isinstance(server, RespServer):
        await _finish_pops(server, DRAIN_MS)
        if count := server.pops_in_flight:
            log.error("stopping with %d pops or transactions in doubt; what they have taken may be lost", count)


async def _finish_pops(server: RespServer, most_ms: int) -> None:
    """Wait until the pops in progress have an outcome, and have delivered or requeued their elements."""
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + most_ms / 1000
    while server.pops_in_flight:
        if now_s() >= until_s:
            return
        await asyncio.sleep(_LOOK_AGAIN_S)
