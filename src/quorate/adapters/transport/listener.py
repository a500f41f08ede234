"""Accepts connections on the peer port, and performs their TLS handshakes.

The event loop's own server would accept any number of clients that connect and stay silent. Here at most
`TLS_HANDSHAKES_MAX` handshakes run at a time, each for at most `HANDSHAKE_TIMEOUT_MS`. A new connection evicts the
oldest, so silent clients cannot keep a member out.
"""

import asyncio
import errno
import logging
import socket
import ssl
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from quorate.adapters.transport.sockets import listen_on
from quorate.adapters.transport.tls import HANDSHAKE_TIMEOUT_S, SHUTDOWN_TIMEOUT_S, PeerTls
from quorate.base.errors import StartupError
from quorate.base.limits import PEER_CONNECTIONS_MAX, PEER_REFUSALS_REMEMBERED_MAX, TLS_HANDSHAKES_MAX
from quorate.net.address import unmapped

ACCEPT_PAUSE_S: Final = 0.1
"""The pause after `accept` fails, for example because too many files are open."""

log: Final = logging.getLogger("quorate.peer")


def bind_error(address: str, error: OSError) -> StartupError:
    if error.errno == errno.EADDRINUSE:
        return StartupError(
            f"the peer port {address} is in use: another node may be running here; stop it, or choose another port"
        )
    return StartupError(f"cannot listen on the peer address {address}: {error}; choose an address of this machine")


class TlsListener:
    """Listens on the peer port, and hands each encrypted connection to a new protocol from `make`."""

    def __init__(self, tls: PeerTls, make: Callable[[], asyncio.Protocol]) -> None:
        self.tls = tls
        """The TLS configuration for new connections. It may be replaced at any time."""
        self._make_protocol = make
        self._accept_tasks: list[asyncio.Task[None]] = []
        self._tls_handshakes: dict[asyncio.Task[None], None] = {}
        """TLS handshakes in progress, the oldest first."""
        self._refusal_log = OnceLog()

    async def start(self, host: str, port: int) -> None:
        """Listen on all addresses of `host`. Raises `OSError` if one of them cannot be bound."""
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        listeners: list[socket.socket] = []
        try:
            for family, address in dict.fromkeys((family, address) for family, _, _, _, address in found):
                listeners.append(listen_on(family, address, PEER_CONNECTIONS_MAX))
        except OSError:
            for listener in listeners:
                listener.close()
            raise
        self._accept_tasks = [loop.create_task(self._accept_connections(listener)) for listener in listeners]

    async def close(self) -> None:
        """Stop accepting, and cancel the TLS handshakes that are in progress. Idempotent."""
        tasks = [*self._accept_tasks, *self._tls_handshakes]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _accept_connections(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with listener:
            while True:
                try:
                    accepted, address = await loop.sock_accept(listener)
                except OSError as error:
                    if self._refusal_log.is_first("", str(error)):
                        log.warning("cannot accept connections from other nodes: %s; trying again", error)
                    await asyncio.sleep(ACCEPT_PAUSE_S)
                    continue
                if len(self._tls_handshakes) >= TLS_HANDSHAKES_MAX:
                    next(iter(self._tls_handshakes)).cancel()
                task = loop.create_task(self._run_tls_handshake(accepted, unmapped(address[0])))
                self._tls_handshakes[task] = None
                task.add_done_callback(self._tls_handshakes.pop)

    async def _run_tls_handshake(self, accepted: socket.socket, remote: str) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                self._make_protocol,
                accepted,
                ssl=self.tls.server,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
                ssl_shutdown_timeout=SHUTDOWN_TIMEOUT_S,
            )
        except ssl.SSLError as error:
            if self._refusal_log.is_first(remote, str(error.reason)):
                log.warning(
                    "no TLS handshake with %s: %s. Either it is not a Quorate node, or it runs Quorate 0.1, which "
                    "cannot work with this version. In that case, restart it with this version",
                    *(remote, error.reason or error),
                )
        except OSError:
            pass  # The client closed the connection, or sent nothing in time.


class OnceLog:
    """Suppresses repeated log lines by remembering recent (subject, text) pairs. A refused peer that dials every second
    is thus logged only once."""

    def __init__(self, capacity: int = PEER_REFUSALS_REMEMBERED_MAX) -> None:
        self._capacity = capacity
        self._seen: OrderedDict[tuple[str, str], None] = OrderedDict()

    def is_first(self, subject: str, text: str) -> bool:
        """True if this pair is new, and should be logged."""
        key = (subject, text)
        if key in self._seen:
            self._seen.move_to_end(key)
            return False
        self._seen[key] = None
        if len(self._seen) > self._capacity:
            self._seen.popitem(last=False)
        return True

    def forget(self, subject: str) -> None:
        """Forget all pairs of `subject`, so that they are logged again if they recur."""
        for key in [key for key in self._seen if key[0] == subject]:
            del self._seen[key]
