"""Waits for a socket's data without delaying signal handlers for long.

A signal does not interrupt a wait that begins just after it, nor one in another thread than it reaches. Python then
runs its handler only at the next byte code. So the wait has slices, and this module must not be compiled.
"""

from __future__ import annotations

import socket
from typing import Final

_RECEIVE_BYTES: Final = 65_536
_SLICE_S: Final = 1.0


def receive(connected: socket.socket, timeout_s: float) -> bytes:
    """Return the next bytes, or none if the peer has closed the connection. Raises `TimeoutError` or `OSError`."""
    while True:
        connected.settimeout(min(timeout_s, _SLICE_S))
        try:
            return connected.recv(_RECEIVE_BYTES)
        except TimeoutError as error:
            timeout_s -= _SLICE_S
            if timeout_s <= 0 or not _is_end_of_slice(error):
                raise


def _is_end_of_slice(error: TimeoutError) -> bool:
    """False for the kernel's own time-out, which has a number, and for a signal handler's, which has another text."""
    return not error.errno and str(error).endswith("timed out")
