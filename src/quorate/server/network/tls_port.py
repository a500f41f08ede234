"""A client port that accepts TLS, and also plain text while clients are being migrated.

A TLS connection starts with the byte 0x16, and no command or request does. The port only peeks at that byte, so the
protocol handler still reads it. A client that uses the wrong mode gets a readable error.

A connection has `CLIENT_HANDSHAKE_TIMEOUT_MS` to finish its handshake. If too many are pending, the oldest is closed.

`create_server(ssl=…)` is not used, because it cannot change its context or send plain clients an error. A second port
for TLS would not work, because cluster clients learn only one address for each node.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from quorate.base.limits import CLIENT_HANDSHAKE_TIMEOUT_MS
from quorate.server.network.tls_stream import TlsStream

TLS_HANDSHAKE_FIRST_BYTE: Final = b"\x16"
_READ_BYTES: Final = 65_536


@dataclass
class TlsPort:
    """Serves the clients that are passed to `serve`, until `close`.

    `context` returns the current TLS context. `plain` returns whether clients may connect without TLS, and `refusal` is
    sent to them if not. `count` counts an event. At most `handshakes_max` clients can be in their handshake.
    """

    make_protocol: Callable[[], asyncio.Protocol]
    context: Callable[[], ssl.SSLContext]
    plain: Callable[[], bool]
    """Returns True while clients may connect without TLS."""
    refusal: bytes
    """The error that is sent to a client that connects without TLS."""
    count: Callable[[str], None]
    """Counts an event in the node's metrics."""
    handshakes_max: int

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._arriving: dict[asyncio.Task[None], None] = {}
        """The tasks of clients that are still in their handshake, the oldest first."""

    def close(self) -> None:
        """Close the clients that are still in their handshake. Safe to call twice."""
        for task in self._arriving:
            task.cancel()

    def serve(self, client: socket.socket) -> None:
        """Begin the handshake with an accepted client, whose socket must not block."""
        if len(self._arriving) >= self.handshakes_max:
            oldest = next(iter(self._arriving))
            del self._arriving[oldest]
            oldest.cancel()
        task = self._loop.create_task(self._serve_client(client))
        self._arriving[task] = None
        task.add_done_callback(lambda done: self._arriving.pop(done, None))

    async def _serve_client(self, client: socket.socket) -> None:
        """Serve a new client with or without TLS, depending on its first byte, or refuse it."""
        try:
            async with asyncio.timeout(CLIENT_HANDSHAKE_TIMEOUT_MS / 1000):
                first = await self._peek_first_byte(client)
                if first == TLS_HANDSHAKE_FIRST_BYTE:
                    await self._serve_with_tls(client)
                elif first and self.plain():
                    await self._loop.connect_accepted_socket(self.make_protocol, client)
                else:
                    self._refuse_plain_client(client, first)
        except OSError, TimeoutError:  # The client has disconnected, timed out or refused the certificate.
            self.count("client_handshakes_failed")

    async def _serve_with_tls(self, client: socket.socket) -> None:
        stream = TlsStream(self.make_protocol(), self.context())
        await self._loop.connect_accepted_socket(lambda: stream, client)
        try:
            if not await stream.handshake:
                raise ConnectionAbortedError
        except asyncio.CancelledError:
            stream.abort()
            raise

    def _refuse_plain_client(self, client: socket.socket, first: bytes) -> None:
        with client:
            if first:
                self.count("clients_without_tls_refused")
                client.send(self.refusal)
                client.shutdown(socket.SHUT_WR)
                # Read the request first: closing with unread bytes would reset the connection, and lose the error
                # message.
                client.recv(_READ_BYTES)

    async def _peek_first_byte(self, client: socket.socket) -> bytes:
        """Peek at the client's first byte. Return empty bytes if it closes the connection instead."""
        arrived = self._loop.create_future()

        def on_readable() -> None:
            self._loop.remove_reader(client)
            if not arrived.done():
                arrived.set_result(None)

        self._loop.add_reader(client, on_readable)
        try:
            await arrived
            return client.recv(1, socket.MSG_PEEK)
        except BaseException:
            self._loop.remove_reader(client)
            client.close()
            raise
