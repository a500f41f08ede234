"""A TLS client that can close one direction, which Python's sockets cannot."""

import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

HALF_CLOSES = ("alert", "alert and FIN", "FIN")


class TlsClient:
    """Wraps a connected socket. What `write` and `half_close` produce leaves in one piece, with the next read."""

    def __init__(self, client: socket.socket, context: ssl.SSLContext) -> None:
        self._socket = client
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=client.getpeername()[0])
        self._complete(self._session.do_handshake)

    def write(self, data: bytes) -> None:
        self._session.write(data)

    def flush(self) -> None:
        if self._outgoing.pending:
            self._socket.sendall(self._outgoing.read())

    def half_close(self, way: str) -> None:
        if "alert" in way:
            with suppress(ssl.SSLWantReadError):
                self._session.unwrap()
        self.flush()
        if "FIN" in way:
            self._socket.shutdown(socket.SHUT_WR)

    def read_all(self) -> bytes:
        """Read up to the server's closing alert. Raises `ssl.SSLEOFError` if the connection ends without it."""
        records = []
        with suppress(ssl.SSLZeroReturnError):
            while record := self._complete(lambda: self._session.read(65_536)):
                records.append(record)
        return b"".join(records)

    def _complete[T](self, step: Callable[[], T]) -> T:
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                self.flush()
                if data := self._socket.recv(65_536):
                    self._incoming.write(data)
                else:
                    self._incoming.write_eof()
