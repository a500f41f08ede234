"""Time limits and socket handling that the Redis and HTTP servers share.

The TLS handshake accepts clients without a certificate, so that they get an explanatory error and health checks work.
It rejects a certificate from the wrong CA.
"""

import asyncio
import socket
import ssl
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

import msgspec

from quorate import _platform
from quorate._platform import TrafficAges
from quorate.base import limits

_KEEPALIVE_S: Final = 60
_KEEPALIVE_PROBES: Final = 3
_NO_LINGERING: Final = struct.pack("ii", 1, 0)


def admin_connections_max(connections_max: int) -> int:
    """Return the limit of a protocol's admin ports. It shrinks with that of its main ports if open files are few."""
    return max(limits.ADMIN_CONNECTIONS_MIN, min(limits.ADMIN_CONNECTIONS_MAX, connections_max // 8))


def is_encrypted(transport: asyncio.BaseTransport) -> bool:
    return transport.get_extra_info("sslcontext") is not None


def lacks_certificate(transport: asyncio.BaseTransport) -> bool:
    """True if this port requires a client certificate, and the client has sent none."""
    context = transport.get_extra_info("sslcontext")
    return context is not None and context.verify_mode != ssl.CERT_NONE and not transport.get_extra_info("peercert")


def has_sent_all(transport: asyncio.BaseTransport | None) -> bool:
    """True if a closing TLS connection has sent all its data, and only waits for the client to confirm the close."""
    if transport is None:
        return True
    return (
        is_encrypted(transport)
        and transport.is_closing()
        and not cast(asyncio.Transport, transport).get_write_buffer_size()
    )


class Timeouts(msgspec.Struct, frozen=True):
    """The time limits for Redis and HTTP clients, in milliseconds."""

    authentication_ms: float = limits.AUTHENTICATION_TIMEOUT_MS
    request_ms: float = limits.COMMAND_TIMEOUT_MS
    """How long a client may stall while it sends a request or reads a reply."""
    idle_ms: float = limits.CLIENT_IDLE_TIMEOUT_MS
    sweep_ms: float = limits.CLIENT_SWEEP_INTERVAL_MS


def keep_alive(transport: asyncio.Transport | None) -> None:
    """Turn on TCP keepalive. Subscribers and blocked clients have no idle timeout that would detect a lost machine."""
    if transport is None:
        return
    handle = transport.get_extra_info("socket")
    if handle is not None and not transport.is_closing():
        _platform.keep_alive(handle, _KEEPALIVE_S, _KEEPALIVE_PROBES)


def reset_on_close(handle: Any) -> None:
    """Make the close of a socket reset its connection. After an orderly close, a client that has closed first would
    keep its port for a minute, so a crowd that reconnects would run out of ports."""
    if handle is not None and handle.fileno() >= 0:
        with suppress(OSError):
            handle.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGERING)


def has_peer_closed(transport: asyncio.Transport) -> bool:
    """True if the client has closed or reset the connection. The event loop reports that only later."""
    handle = transport.get_extra_info("socket")
    if handle is None:
        return bool(transport.get_extra_info("peer_closed"))  # A simulated transport has no socket.
    if transport.is_closing() or has_closing_alert(transport):
        return True
    return handle.fileno() < 0 or _platform.peer_closed(handle.fileno())


def traffic_ages(transport: asyncio.Transport) -> TrafficAges | None:
    handle = transport.get_extra_info("socket")
    if handle is None:
        return cast(TrafficAges | None, transport.get_extra_info("traffic_ages"))
    return None if handle.fileno() < 0 else _platform.traffic_ages(handle.fileno())


def has_closing_alert(transport: asyncio.Transport) -> bool:
    """True if TLS's closing alert has followed the input that has been read."""
    return bool(transport.get_extra_info("has_closing_alert"))


def has_peer_reset(transport: asyncio.Transport) -> bool:
    """True if the client can no longer read. The event loop does not report that for a paused socket."""
    handle = transport.get_extra_info("socket")
    if handle is None:
        return False
    return transport.is_closing() or handle.fileno() < 0 or _platform.peer_reset(handle.fileno())


class SocketlessTransport(asyncio.Transport):
    """A transport that discards its output. It replaces a lost socket while the client's last requests run."""

    def __init__(self, on_close: Callable[[], object], peer: object = None) -> None:
        super().__init__({"peername": peer})
        self._on_close: Callable[[], object] | None = on_close

    def close(self) -> None:
        on_close = self._on_close
        self._on_close = None
        if on_close is not None:
            on_close()

    def is_closing(self) -> bool:
        return self._on_close is None

    def get_write_buffer_size(self) -> int:
        return 0

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Discard `data`."""

    def _ignore(self, *arguments: Any, **options: Any) -> None:
        """Do nothing. Flow control is not needed, because all input has arrived and no output waits."""

    abort = close
    pause_reading = resume_reading = set_write_buffer_limits = _ignore
