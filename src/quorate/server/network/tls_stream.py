"""The server's side of one TLS connection, which behaves towards its protocol as a TCP connection does.

The event loop's own TLS closes both directions when the client closes one, so a client such as socat would get no
reply. Here, a closing alert or the end of the TCP stream only ends the input. The alert is optional, because every
request states its own length.

All input is decrypted when it arrives, and all output is encrypted when it is written. So only the TCP transport
buffers, and its flow control serves for both layers.
"""

import asyncio
import ssl
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Final, cast

from quorate.base.limits import CLIENT_GOODBYE_TIMEOUT_MS, COMMAND_PROGRESS_BYTES_MIN, KIB

_RECORD_BYTES: Final = 16 * KIB
_PIECE_BYTES: Final = 2 * _RECORD_BYTES


def _split(data: bytes | bytearray | memoryview) -> Sequence[bytes | bytearray | memoryview]:
    """Cut large data into pieces, because the buffers through which it passes never shrink."""
    if len(data) <= _PIECE_BYTES:
        return (data,)
    view = memoryview(data)
    return [view[start : start + _PIECE_BYTES] for start in range(0, len(view), _PIECE_BYTES)]


class _State(Enum):
    HANDSHAKE = auto()
    OPEN = auto()
    ENDING = auto()
    """The client has closed its side, and the protocol learns that when it reads again."""
    HALF_CLOSED = auto()
    CLOSING = auto()


class TlsStream(asyncio.Protocol, asyncio.Transport):
    """The protocol of a TCP transport, and the transport of `protocol` once the handshake has succeeded."""

    def __init__(self, protocol: asyncio.Protocol, context: ssl.SSLContext) -> None:
        self._loop = asyncio.get_running_loop()
        self.handshake: asyncio.Future[bool] = self._loop.create_future()
        """Becomes True when the handshake has succeeded, or False when it has failed."""
        self._protocol = protocol
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._has_closing_alert = False
        self._state = _State.HANDSHAKE
        self._is_paused = False
        self._peer_certificate: object = None
        self._tcp: asyncio.Transport
        self._goodbye_timer: asyncio.TimerHandle | None = None

    # Called by the TCP transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._tcp = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        records: list[bytes] = []
        try:
            for piece in _split(data):
                if not self._has_closing_alert:
                    self._incoming.write(piece)
                    self._decrypt(records)
        except ssl.SSLError:
            self._send_records()  # An alert names the cause.
            self._tcp.close()
            return
        self._send_records()
        if records and self._state is _State.OPEN:
            self._protocol.data_received(b"".join(records))
        if self._has_closing_alert:
            self.eof_received()

    def eof_received(self) -> bool:
        if self._state is _State.OPEN:
            self._state = _State.ENDING
            self._report_end_of_input()
        elif self._state in (_State.HANDSHAKE, _State.CLOSING):
            self._tcp.close()
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        if self._goodbye_timer is not None:
            self._goodbye_timer.cancel()
        if self._state is _State.HANDSHAKE:
            self._end_handshake(False)
        else:
            self._state = _State.CLOSING
            self._protocol.connection_lost(exc)
        del self._protocol  # The protocol may refer to this transport, and a cycle would delay freeing the buffers.

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    def _finish_handshake(self) -> None:
        """Raises `ssl.SSLWantReadError` if a part of it has not arrived."""
        self._session.do_handshake()
        self._peer_certificate = self._session.getpeercert()
        self._state = _State.OPEN
        self._end_handshake(True)
        self._protocol.connection_made(self)

    def _end_handshake(self, has_succeeded: bool) -> None:
        if not self.handshake.cancelled():
            self.handshake.set_result(has_succeeded)

    def _decrypt(self, records: list[bytes]) -> None:
        """Append the content of all whole records that have arrived."""
        try:
            if self._state is _State.HANDSHAKE:
                self._finish_handshake()
            while self._incoming.pending:
                record = self._session.read(_RECORD_BYTES)
                if not record:
                    self._has_closing_alert = True
                    return
                records.append(record)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:  # The client's alert answers ours.
            self._has_closing_alert = True

    def _send_records(self) -> None:
        if self._outgoing.pending and not self._tcp.is_closing():
            self._tcp.write(self._outgoing.read())

    def _report_end_of_input(self) -> None:
        if self._state is _State.ENDING and not self._is_paused:
            self._state = _State.HALF_CLOSED
            if not self._protocol.eof_received():
                self.close()

    # Called by the protocol.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self.is_closing():
            return
        records = []
        for piece in _split(data):
            self._session.write(piece)
            records.append(self._outgoing.read())
        self._tcp.writelines(records)

    def close(self) -> None:
        """Send the closing alert, and wait for the client's. If that arrived at a closed socket, the kernel would reset
        the connection, and discard the replies that it has not sent yet."""
        if self.is_closing():
            return
        has_input_ended = self._state is not _State.OPEN
        self._state = _State.CLOSING
        with suppress(ssl.SSLError):
            self._session.unwrap()
        self._send_records()
        self._start_goodbye_timer()
        if has_input_ended:
            self._tcp.close()
        else:
            self._tcp.resume_reading()

    def _start_goodbye_timer(self) -> None:
        unsent_bytes = self.get_write_buffer_size()

        def on_timeout() -> None:
            if unsent_bytes - self.get_write_buffer_size() >= COMMAND_PROGRESS_BYTES_MIN:
                self._start_goodbye_timer()
            else:
                self.abort()

        self._goodbye_timer = self._loop.call_later(CLIENT_GOODBYE_TIMEOUT_MS / 1000, on_timeout)

    def abort(self) -> None:
        self._tcp.abort()

    def is_closing(self) -> bool:
        return self._state is _State.CLOSING or self._tcp.is_closing()

    def pause_reading(self) -> None:
        if not self.is_closing():
            self._is_paused = True
            self._tcp.pause_reading()

    def resume_reading(self) -> None:
        if self.is_closing():
            return
        self._is_paused = False
        if self._state is _State.OPEN:
            self._tcp.resume_reading()
        else:
            self._loop.call_soon(self._report_end_of_input)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._tcp.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._tcp.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        match name:
            case "sslcontext":
                return self._session.context
            case "ssl_object":
                return self._session
            case "peercert":
                return self._peer_certificate
            case "has_closing_alert":
                return self._has_closing_alert
        return self._tcp.get_extra_info(name, default)
