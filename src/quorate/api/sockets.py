"""Time limits and socket handling that the Redis and HTTP servers share.

The TLS handshake accepts clients without a certificate, so that they get an explanatory error and health checks work.
It rejects a certificate from the wrong CA.

TLS buffers up to half a megabyte for each connection. To deny that memory to unauthenticated clients, a socket's
receive buffer stays small until the client has logged in.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from typing import Final, cast

import msgspec

from quorate import _platform
from quorate._platform import set_socket_option
from quorate.base import limits
from quorate.base.limits import TLS_RECEIVE_BYTES

_TIMEOUT_MS_MIN: Final = 50
_KEEPALIVE_S: Final = 60
_KEEPALIVE_PROBES: Final = 3


def lacks_certificate(transport: asyncio.BaseTransport) -> bool:
    """True if this port requires a client certificate, and the client has sent none."""
    context = transport.get_extra_info("sslcontext")
    return context is not None and context.verify_mode != ssl.CERT_NONE and not transport.get_extra_info("peercert")


def has_sent_all(transport: asyncio.BaseTransport | None) -> bool:
    """True if a closing TLS connection has sent all its data, and only waits for the client to confirm the close."""
    if transport is None:
        return True
    encrypted = transport.get_extra_info("sslcontext") is not None
    return encrypted and transport.is_closing() and not cast(asyncio.Transport, transport).get_write_buffer_size()


def enlarge_receive_buffer(transport: asyncio.BaseTransport | None) -> None:
    """Give an authenticated TLS client a receive buffer of the normal size."""
    if transport is not None and transport.get_extra_info("sslcontext") is not None:
        set_socket_option(transport.get_extra_info("socket"), socket.SOL_SOCKET, socket.SO_RCVBUF, TLS_RECEIVE_BYTES)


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


def has_peer_closed(transport: asyncio.Transport) -> bool:
    """True if the client has closed or reset the connection. The event loop reports that only later."""
    handle = transport.get_extra_info("socket")
    if handle is None:
        return bool(transport.get_extra_info("peer_closed"))  # A simulated transport has no socket.
    return transport.is_closing() or handle.fileno() < 0 or _platform.peer_closed(handle.fileno())


def has_peer_timed_out(transport: asyncio.Transport | None) -> bool:
    """True if a client that has no reply yet has waited for one, and then closed the connection."""
    handle = None if transport is None else transport.get_extra_info("socket")
    if handle is None or handle.fileno() < 0:
        return False
    return _platform.quiet_before_close_ms(handle.fileno()) >= _TIMEOUT_MS_MIN


def has_peer_reset(transport: asyncio.Transport) -> bool:
    """True if the client can no longer read. The event loop does not report that for a paused socket."""
    handle = transport.get_extra_info("socket")
    if handle is None:
        return False
    return transport.is_closing() or handle.fileno() < 0 or _platform.peer_reset(handle.fileno())
