"""Ask the operating system whether a silent client is still connected."""

from __future__ import annotations

import asyncio
import select
import socket
from contextlib import suppress
from typing import Final

_KEEPALIVE: Final = {"TCP_KEEPIDLE": 60, "TCP_KEEPINTVL": 60, "TCP_KEEPCNT": 3}
"""Seconds before the first probe, seconds between probes, and their number. Not every system has these options."""


def keep_alive(transport: asyncio.Transport | None) -> None:
    """Detect the loss of the client's machine. Subscribers and blocked clients are silent, and have no time limit."""
    handle = None if transport is None else transport.get_extra_info("socket")
    if handle is None:
        return
    with suppress(OSError):  # The connection has just ended.
        handle.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _KEEPALIVE.items():
            if hasattr(socket, name):
                handle.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def peer_closed(transport: asyncio.Transport) -> bool:
    """True if the kernel has received the end of the client's stream, or a reset. The event loop reports that later.

    Systems without POLLRDHUP may report only a reset here.
    """
    handle = transport.get_extra_info("socket")
    if handle is None:
        return False
    if transport.is_closing() or handle.fileno() < 0:
        return True
    if not hasattr(select, "poll"):
        return False
    poll = select.poll()
    poll.register(handle.fileno(), getattr(select, "POLLRDHUP", 0) | select.POLLHUP)
    return bool(poll.poll(0))
