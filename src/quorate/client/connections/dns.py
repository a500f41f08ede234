"""Resolves host names within a time limit.

`getaddrinfo` can block for half a minute if a name server is down. So each lookup runs on its own thread, which is
abandoned if it takes too long. The event loop's executor is not used, because hanging lookups would fill it.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Callable
from typing import Any

from quorate.client.wire.protocol import AttemptFailure, FailureKind

Address = tuple[socket.AddressFamily, tuple[Any, ...]]
"""An address family, and the address in the form that `socket.connect` takes."""


def addresses_of(host: str | bytes, port: int, flags: int = 0) -> list[Address]:
    """Resolve `host` to all its addresses, the preferred one first. Raises `OSError` or `UnicodeError`."""
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
    return list(dict.fromkeys((family, address) for family, _, _, _, address in found))


def literal_address(host: str, port: int) -> list[Address]:
    """Return the address of `host` without a lookup if it is an IP address, or an empty list if it is a name."""
    try:
        # Pass the host as bytes. As text, it would make Python import its codec for international names.
        return addresses_of(host.encode("ascii"), port, socket.AI_NUMERICHOST)
    except OSError, UnicodeError:
        return []


def look_up(host: str, port: int, answer: Callable[[list[Address] | Exception], None]) -> None:
    """Resolve `host` on a new thread, which then calls `answer` with the addresses or the error."""

    def work() -> None:
        try:
            found: list[Address] | Exception = addresses_of(host, port)
        except (OSError, UnicodeError) as error:
            found = error
        answer(found)

    threading.Thread(target=work, name=f"quorate-look-up-{host}", daemon=True).start()


def share_ms(remaining_ms: float, others: int) -> float:
    """Return the time limit for connecting to one address, which leaves time for the `others` after it."""
    return remaining_ms / 2 if others else remaining_ms


def not_connected(error: OSError | UnicodeError) -> AttemptFailure:
    errno = getattr(error, "errno", None)
    # Prefer the system's wording to asyncio's. Errors of a lookup have negative numbers, and keep their own text.
    reason = os.strerror(errno) if errno and errno > 0 else getattr(error, "strerror", None) or error
    return AttemptFailure(FailureKind.NOT_SENT, f"no connection: {reason}")
