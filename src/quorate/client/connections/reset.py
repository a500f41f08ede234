"""Closes a connection so that its undelivered requests never arrive.

After a normal close, the kernel goes on retransmitting. A write that timed out in a partition would then reach its node
when the network heals, and could undo the caller's later writes.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Any, Final

_NO_LINGER: Final = struct.pack("ii", 1, 0)


def withdraw_pop(descriptor: int) -> None:
    """Half-close a connection. The node then ends its pop, and a reply that it has already sent can still be read.

    Unlike a close, this also works while a forked child holds a copy of the socket. The duplicate bypasses TLS, which
    has no half close in Python.
    """
    with suppress(OSError), socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as duplicate:
        duplicate.shutdown(socket.SHUT_WR)


def reset_on_close(connected: Any) -> None:
    """Make closing the socket discard its send buffer. `connected` is None if its transport has already closed."""
    if connected is not None:
        with suppress(OSError):
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
