"""Binds a node's listening sockets, serves Redis and HTTP clients on them, with or without TLS, and drains them.

Binding happens first, so that a port in use refuses a start before it has changed anything.
"""

import asyncio
import errno
import logging
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, Literal, NamedTuple

from quorate._platform import command_that_shows_listener
from quorate.adapters.transport.sockets import listen_on
from quorate.api.http.problems import Problem, encode_raw_response
from quorate.api.http_server import HttpServer
from quorate.api.resp import replies
from quorate.api.resp.server import RespServer
from quorate.api.resp.traffic.last_pipelines import POLL_MS, LastPipelines
from quorate.api.sockets import has_sent_all
from quorate.base.admission.accept_budget import PLAIN_COST_MS, TLS_COST_MS
from quorate.base.admission.backlog import Backlog
from quorate.base.admission.fair_queue import FairQueue
from quorate.base.errors import StartupError
from quorate.base.limits import TLS_HANDSHAKES_MAX
from quorate.server.addresses import parse_address
from quorate.server.configuration import NodeConfiguration
from quorate.server.network.certificates import ClientTls
from quorate.server.network.intake import Intake, call_later
from quorate.server.network.tls_port import TlsPort
from quorate.server.settings.shared_addresses import configured_shared_addresses, default_shared_addresses

NO_TLS_ERRORS_BY_PROTOCOL: Final = {
    "redis": replies.error("NOTLS", "this port accepts TLS connections only"),
    "http": encode_raw_response(Problem("bad-request", "this port accepts TLS connections only. Use https://"), "-"),
}
"""The error that each protocol sends to a client that connects without TLS."""
DRAIN_MS: Final = 2_000
POPS_DRAIN_MS: Final = 20_000
"""How long a stopping node waits for pops (such as BLPOP) and transactions whose outcome is still unknown. The service
files in `deploy/` allow 30 s for a stop."""
_AFTER_LAST_POP_S: Final = 0.5
"""How long a stopping node keeps serving after its last pop, so that queue workers can record the jobs they took."""
_PIPELINES_S: Final = 10.0
_AFTER_LAST_REPLY_S: Final = 0.2
"""How long clients get to read their last replies. A switch of the master or a reset makes them discard unread ones."""
_POLL_INTERVAL_S: Final = 0.02
_TLS_FLUSH_WAIT_S: Final = 0.1
"""A final wait for TLS connections, because the event loop does not report when their last 64 KiB are sent."""

log = logging.getLogger("quorate.server")


class Listener(NamedTuple):
    """A socket on which a node listens for clients."""

    kind: str
    """`client` or `http`."""
    socket: socket.socket
    admin_of: str = ""
    """For an admin port, the address of its main port (`admin_ports`)."""


class AcceptedClients:
    """Serves accepted connections, with or without TLS. At most `backlog` of them can be in their handshake."""

    def __init__(
        self,
        kind: Literal["redis", "http"],
        make_protocol: Callable[[], Any],
        backlog: int,
        tls: ClientTls | None,
        count: Callable[[str], None],
    ) -> None:
        self._make_protocol = make_protocol
        self.backlog = backlog
        self.cost_ms = PLAIN_COST_MS if tls is None else TLS_COST_MS
        self._tls_port = None if tls is None else _open_tls_port(kind, make_protocol, backlog, tls, count)
        self._arriving: set[asyncio.Task[None]] = set()

    def serve(self, client: socket.socket) -> None:
        if self._tls_port is not None:
            self._tls_port.serve(client)
            return
        task = asyncio.create_task(self._serve_without_tls(client))
        self._arriving.add(task)
        task.add_done_callback(self._arriving.discard)

    def close(self) -> None:
        if self._tls_port is not None:
            self._tls_port.close()

    async def _serve_without_tls(self, client: socket.socket) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(self._make_protocol, client)
        except OSError:  # The client has already disconnected.
            client.close()


class Port:
    """Passes the clients that connect to `listener` to `clients`, as fast as `queue` allows, until `close`."""

    def __init__(self, listener: Listener, clients: AcceptedClients, queue: FairQueue) -> None:
        self._listener = listener.socket
        self._clients = clients
        self._listener.setblocking(False)
        self._listener.listen(clients.backlog)
        self._backlog = Backlog(clients.backlog, self._listener.listen, call_later)
        if listener.admin_of:  # Operators wait longer than the crowd, so their backlog stays whole.
            self._backlog.length_min = clients.backlog
        self._intake = Intake(self._listener, self._accept, queue, self._backlog.on_late_client)

    def close(self) -> None:
        """Stop accepting clients, and close those that are still in their handshake. Safe to call twice."""
        self._backlog.close()
        self._intake.close()
        self._clients.close()

    def _accept(self) -> tuple[AcceptedClients, socket.socket] | None:
        try:
            client, _ = self._listener.accept()
        except BlockingIOError, InterruptedError, ConnectionAbortedError:
            return None
        client.setblocking(False)
        return self._clients, client


def _open_tls_port(
    kind: Literal["redis", "http"],
    make_protocol: Callable[[], asyncio.Protocol],
    backlog: int,
    tls: ClientTls,
    count: Callable[[str], None],
) -> TlsPort:
    return TlsPort(
        make_protocol,
        lambda: tls.certificate.context,
        lambda: tls.optional,
        NO_TLS_ERRORS_BY_PROTOCOL[kind],
        count,
        min(backlog, TLS_HANDSHAKES_MAX),
    )


LISTEN_BACKLOG = 1024


def bind(address: str, what: str) -> socket.socket:
    """Return a socket that listens on `address` ("host:port"). Raises `StartupError` if the address is unavailable."""
    host, port = parse_address(address, what)
    try:
        family, *_, resolved = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
        return listen_on(family, resolved, LISTEN_BACKLOG)
    except OSError as error:
        raise StartupError(f"cannot listen for {what}s on {address}: {_bind_error_text(error, port)}") from None


def check_addresses_free(addresses: Mapping[str, str]) -> None:
    """Raise `StartupError` unless a node could listen on these `client`, `http` and `peer` addresses."""
    for kind, address in addresses.items():
        bind(address, "HTTP client" if kind == "http" else kind).close()


def free_shared_addresses(configuration: NodeConfiguration, listen: Mapping[str, str]) -> dict[str, str]:
    """Return the shared addresses of a host whose first worker, or only node, listens on `listen`.

    Raises `StartupError` if a configured one is unavailable. An unavailable default is only logged and left out, so
    that a host which ran without it still starts after an upgrade.
    """
    addresses = configured_shared_addresses(configuration)
    check_addresses_free(addresses)
    for kind, address in default_shared_addresses(listen).items():
        if kind not in addresses:
            try:
                check_addresses_free({kind: address})
                addresses[kind] = address
            except StartupError as error:
                log.warning("continuing without shared_%s_listen: %s", kind, error)
    return addresses


def _bind_error_text(error: OSError, port: int) -> str:
    if error.errno == errno.EADDRINUSE:
        command = command_that_shows_listener(port)
        return f"port {port} is in use; stop what uses it (`{command}` names it), or use another port"
    if error.errno == errno.EADDRNOTAVAIL:
        return "this machine does not have that address"
    if error.errno in (errno.EACCES, errno.EPERM):
        return f"this user may not listen on port {port}; use a port above 1023"
    return (error.strerror or str(error)).lower()


async def wind_down(server: RespServer, hand_over: Callable[[], bool]) -> None:
    """Stop serving pops such as BLPOP, and hand the leadership of replica groups to peers. Other commands still run.

    A queue worker may pop a job on one connection and mark it as taken on another, so all connections must outlast the
    last pop.
    """
    server.is_stopping = True
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + DRAIN_MS / 1000
    while now_s() < until_s:
        if hand_over() and not server.pops_in_flight:
            break
        await asyncio.sleep(_POLL_INTERVAL_S)
    if server.connections:
        await asyncio.sleep(_AFTER_LAST_POP_S)


async def finish_pipelines(server: RespServer) -> int:
    """Answer the pipelines that have begun, and then send Sentinel clients elsewhere. Returns the milliseconds spent.

    Connections stay open until then, or their clients would use up their retries on this node.
    """
    now_s = asyncio.get_running_loop().time
    began_s = now_s()
    server.limit.ignores_new_clients = True
    pipelines = LastPipelines(server.connections)
    while not pipelines.poll():
        if now_s() - began_s > _PIPELINES_S:
            log.warning("a pipeline did not end within %d s. If its client resends it, a part runs twice", _PIPELINES_S)
            break
        await asyncio.sleep(POLL_MS / 1000)
    if server.connections:
        await asyncio.sleep(_AFTER_LAST_REPLY_S)
    server.sentinel.resign()
    await asyncio.sleep(_POLL_INTERVAL_S)  # Let the resignation reach the other nodes before the clients do.
    return int(1000 * (now_s() - began_s))


async def drain(server: RespServer | HttpServer, spent_ms: int = 0) -> None:
    """Finish the requests in progress and send their replies, for at most `DRAIN_MS`. Then close all connections.

    A TLS connection stays open until the client confirms the close, which idle clients never do. So this polls for
    unsent output instead of waiting for connections to end. Pops have already had `spent_ms` to finish.
    """
    empty = asyncio.Event()
    if isinstance(server, HttpServer):
        server.on_empty.append(empty.set)
    else:
        server.limit.on_empty.append(empty.set)
    what = "HTTP clients" if isinstance(server, HttpServer) else "clients"
    clients = server.clients if isinstance(server, HttpServer) else server.connections

    def waiting() -> int:
        there = server.clients if isinstance(server, HttpServer) else server.connections.values()
        return sum(not has_sent_all(client.transport) for client in there)

    log.info("stopping: %d %s are connected", len(clients), what)
    server.close()
    if isinstance(server, RespServer):
        await _finish_pops(server, POPS_DRAIN_MS - spent_ms)
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + DRAIN_MS / 1000
    while waiting() and now_s() < until_s:
        with suppress(TimeoutError):
            await asyncio.wait_for(empty.wait(), _POLL_INTERVAL_S)
    if left := waiting():
        log.warning("%d %s did not read their replies in time", left, what)
    elif clients:
        await asyncio.sleep(_TLS_FLUSH_WAIT_S)
    server.abort()
    if isinstance(server, RespServer):
        await _finish_pops(server, DRAIN_MS)
        if count := server.pops_in_flight:
            log.error(
                "stopping with %d pops or transactions whose outcome is unknown; the data that they removed may be "
                "lost",
                count,
            )


async def _finish_pops(server: RespServer, most_ms: int) -> None:
    """Wait until the pops in progress have an outcome, and have delivered or requeued their elements."""
    with suppress(TimeoutError):
        async with asyncio.timeout(most_ms / 1000):
            while server.pops_in_flight:  # noqa: ASYNC110 - no event marks their end
                await asyncio.sleep(_POLL_INTERVAL_S)
