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


def reset_on_close(connected: Any) -> None:
    """Make closing the socket discard its send buffer. `connected` is None if its transport has already closed."""
    if connected is not None:
        with suppress(OSError):
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
