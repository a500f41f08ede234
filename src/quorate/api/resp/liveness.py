"""Ask the operating system whether a silent client is still connected."""

from __future__ import annotations

import asyncio
from typing import Final

from quorate import _platform

_KEEPALIVE_S: Final = 60
_KEEPALIVE_PROBES: Final = 3


def keep_alive(transport: asyncio.Transport | None) -> None:
    """Turn on TCP keepalive. Subscribers and blocked clients have no idle timeout that would detect a lost machine."""
    if transport is None:
        return
    handle = transport.get_extra_info("socket")
    if handle is not None and not transport.is_closing():
        _platform.keep_alive(handle, _KEEPALIVE_S, _KEEPALIVE_PROBES)


def peer_closed(transport: asyncio.Transport) -> bool:
    """True if the client has closed or reset the connection. The event loop reports that only later."""
    handle = transport.get_extra_info("socket")
    if handle is None:
        return False
    return transport.is_closing() or handle.fileno() < 0 or _platform.peer_closed(handle.fileno())
