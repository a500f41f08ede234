"""Helpers for client connections that use TLS.

The handshake accepts clients without a certificate, so that they get an explanatory error and health checks work. It
rejects a certificate from the wrong CA.

TLS buffers up to half a megabyte for each connection. To deny that memory to unauthenticated clients, a socket's
receive buffer stays small until `take_in_more` is called.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from typing import cast

from quorate._platform import set_socket_option
from quorate.base.limits import TLS_RECEIVE_BYTES


def lacks_certificate(transport: asyncio.BaseTransport) -> bool:
    """True if this port requires a client certificate, and the client has sent none."""
    context = transport.get_extra_info("sslcontext")
    return context is not None and context.verify_mode != ssl.CERT_NONE and not transport.get_extra_info("peercert")


def has_all(transport: asyncio.BaseTransport | None) -> bool:
    """True if a closing TLS connection has sent all its data, and only waits for the client's confirmation."""
    if transport is None:
        return True
    encrypted = transport.get_extra_info("sslcontext") is not None
    return encrypted and transport.is_closing() and not cast(asyncio.Transport, transport).get_write_buffer_size()


def take_in_more(transport: asyncio.BaseTransport | None) -> None:
    """Give an authenticated TLS client a receive buffer of the normal size."""
    if transport is not None and transport.get_extra_info("sslcontext") is not None:
        set_socket_option(transport.get_extra_info("socket"), socket.SOL_SOCKET, socket.SO_RCVBUF, TLS_RECEIVE_BYTES)
