"""What the interfaces have to know of connections with TLS.

**Certificates of clients.** The handshake lets clients without one through: they get an answer that says what is
missing, and health checks need none. A certificate from a wrong CA ends the handshake.

**Memory.** TLS reads ahead, up to half a megabyte for each connection. Clients that have not authenticated must not be
able to use that, so the kernel takes little from them (`server/network/tls_port.py`) until `take_in_more`.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from typing import cast

from quorate._platform import set_socket_option
from quorate.base.limits import TLS_RECEIVE_BYTES


def lacks_certificate(transport: asyncio.BaseTransport) -> bool:
    """Was the client on this connection asked for a certificate, and has none?"""
    context = transport.get_extra_info("sslcontext")
    return context is not None and context.verify_mode != ssl.CERT_NONE and not transport.get_extra_info("peercert")


def has_all(transport: asyncio.BaseTransport | None) -> bool:
    """Was everything sent to this client, whose connection was closed, so that it only has to confirm that?"""
    if transport is None:
        return True
    encrypted = transport.get_extra_info("sslcontext") is not None
    return encrypted and transport.is_closing() and not cast(asyncio.Transport, transport).get_write_buffer_size()


def take_in_more(transport: asyncio.BaseTransport | None) -> None:
    """This client has authenticated: it may send as fast as others."""
    if transport is not None and transport.get_extra_info("sslcontext") is not None:
        set_socket_option(transport.get_extra_info("socket"), socket.SOL_SOCKET, socket.SO_RCVBUF, TLS_RECEIVE_BYTES)
