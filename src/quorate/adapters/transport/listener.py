"""Accepts connections on the peer port, and does their TLS handshakes.

The loop's own server would take any number of strangers that connect and then say nothing. Here at most
`TLS_HANDSHAKES_MAX` are in their TLS handshake at a time, each for at most `HANDSHAKE_TIMEOUT_MS`. When another one
comes, the oldest has to go, so those who say nothing keep no member out.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import ssl
from collections.abc import Callable
from typing import Final

from quorate.adapters.transport.peer_history import OnceLog
from quorate.adapters.transport.tls import HANDSHAKE_TIMEOUT_S, SHUTDOWN_TIMEOUT_S, PeerTls
from quorate.base.errors import StartupError
from quorate.base.limits import PEER_CONNECTIONS_MAX, TLS_HANDSHAKES_MAX

ACCEPT_PAUSE_S: Final = 0.1
"""After an error such as too many open files: nothing says when it is over."""

log: Final = logging.getLogger("quorate.peer")


def bind_failure(address: str, error: OSError) -> StartupError:
    """Why a node cannot listen for others at `address`, and what to do."""
    if error.errno == errno.EADDRINUSE:
        return StartupError(
            f"the peer port {address} is in use: another node may be running here; stop it, or choose another port"
        )
    return StartupError(f"cannot listen on the peer address {address}: {error}; choose an address of this machine")


class TlsListener:
    """Hands each connection to a protocol that `make` makes, once it is encrypted."""

    def __init__(self, tls: PeerTls, make: Callable[[], asyncio.Protocol]) -> None:
        self.tls = tls
        """May be replaced: connections that are accepted from then on have the new certificate."""
        self._make = make
        self._accepting: list[asyncio.Task[None]] = []
        self._greeted: dict[asyncio.Task[None], None] = {}
        """TLS handshakes under way, the oldest first."""
        self._strangers = OnceLog()

    async def start(self, host: str, port: int) -> None:
        """Listen on all addresses of `host`. Raises `OSError` if one of them cannot be bound."""
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        listeners: list[socket.socket] = []
        try:
            for family, address in dict.fromkeys((family, address) for family, _, _, _, address in found):
                listeners.append(socket.create_server(address, family=family, backlog=PEER_CONNECTIONS_MAX))
                listeners[-1].setblocking(False)
        except OSError:
            for listener in listeners:
                listener.close()
            raise
        self._accepting = [loop.create_task(self._accept(listener)) for listener in listeners]

    async def close(self) -> None:
        """Accept no more, and give up on those that are not encrypted yet. Idempotent."""
        tasks = [*self._accepting, *self._greeted]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _accept(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with listener:
            while True:
                try:
                    accepted, address = await loop.sock_accept(listener)
                except OSError as error:
                    if self._strangers.first("", str(error)):
                        log.warning("cannot accept connections of other nodes: %s; trying again", error)
                    await asyncio.sleep(ACCEPT_PAUSE_S)
                    continue
                if len(self._greeted) >= TLS_HANDSHAKES_MAX:
                    next(iter(self._greeted)).cancel()
                task = loop.create_task(self._greet(accepted, str(address[0])))
                self._greeted[task] = None
                task.add_done_callback(self._greeted.pop)

    async def _greet(self, accepted: socket.socket, remote: str) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                self._make,
                accepted,
                ssl=self.tls.server,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
                ssl_shutdown_timeout=SHUTDOWN_TIMEOUT_S,
            )
        except ssl.SSLError as error:
            if self._strangers.first(remote, str(error.reason)):
                log.warning(
                    "no TLS handshake with %s: %s. It is either no Quorate node, or one of the first release (data "
                    "format 1), which cannot work beside this one: stop it, and start it with this version",
                    *(remote, error.reason or error),
                )
        except OSError:
            pass  # It has closed the connection, or said nothing in time.
