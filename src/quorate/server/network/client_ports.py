"""Opens the ports for Redis and HTTP clients: with TLS if there is a certificate, else without."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final, Literal, Protocol

from quorate.api.http.problems import Problem, raw_answer
from quorate.api.resp import replies
from quorate.base.limits import TLS_HANDSHAKES_MAX
from quorate.server.network.certificates import ClientTls
from quorate.server.network.tls_port import TlsPort

REFUSALS: Final = {
    "redis": replies.error("NOTLS", "this port accepts TLS connections only"),
    "http": raw_answer(Problem("bad-request", "this port accepts TLS connections only. Use https://"), "-"),
}
"""The error that each protocol sends to a client that connects without TLS."""


class Port(Protocol):
    """The part of `asyncio.Server` that the node uses, which `TlsPort` implements too."""

    def close(self) -> None: ...


async def open_port(
    kind: Literal["redis", "http"],
    listener: socket.socket,
    make_protocol: Callable[[], asyncio.Protocol],
    backlog: int,
    tls: ClientTls | None,
    count: Callable[[str], None],
) -> Port:
    """Serve the clients that connect to `listener`. At most `backlog` of them can be waiting to be served."""
    if tls is None:
        return await asyncio.get_running_loop().create_server(make_protocol, sock=listener, backlog=backlog)
    tls.follow_files()
    return TlsPort(
        listener,
        make_protocol,
        lambda: tls.certificate.context,
        lambda: tls.optional,
        REFUSALS[kind],
        count,
        min(backlog, TLS_HANDSHAKES_MAX),
    )
