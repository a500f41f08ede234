"""Names of hosts to addresses, within a time limit.

`getaddrinfo` has no time limit of its own: it blocks for half a minute when a name server is away, and a call that has
one second would wait for it. So a name is looked up on a thread of its own, which is left behind if it takes too long.
Addresses need no look-up and no thread.

Rejected: the event loop's executor. Look-ups that hang would fill it, and it belongs to the application.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from threading import Thread
from typing import Any

from quorate.client.wire.protocol import AttemptFailure, FailureKind

Address = tuple[socket.AddressFamily, tuple[Any, ...]]
"""(family, what `socket.connect` takes)."""


def addresses_of(host: str, port: int, flags: int = 0) -> list[Address]:
    """Every address behind a name, the preferred first. Raises `OSError` or `UnicodeError` if there is none."""
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
    return list(dict.fromkeys((family, address) for family, _, _, _, address in found))


def numeric(host: str, port: int) -> list[Address]:
    """The same without a look-up; empty if `host` is a name."""
    try:
        return addresses_of(host, port, socket.AI_NUMERICHOST)
    except (OSError, UnicodeError):
        return []


def look_up(host: str, port: int, answer: Callable[[list[Address] | Exception], None]) -> None:
    """Call `answer` with the addresses, or with why there are none; later, and on another thread."""

    def work() -> None:
        try:
            found: list[Address] | Exception = addresses_of(host, port)
        except (OSError, UnicodeError) as error:
            found = error
        answer(found)

    Thread(target=work, name=f"quorate-look-up-{host}", daemon=True).start()


def share_ms(remaining_ms: float, others: int) -> float:
    """How long to try one address while `others` are left: one that never answers must leave time for them."""
    return remaining_ms / 2 if others else remaining_ms


def not_connected(error: OSError | UnicodeError) -> AttemptFailure:
    """The failure of an attempt that could not resolve the name or connect."""
    errno = getattr(error, "errno", None)
    # asyncio words its errors in its own way, and those of a look-up have negative numbers.
    reason = os.strerror(errno) if errno and errno > 0 else getattr(error, "strerror", None) or error
    return AttemptFailure(FailureKind.NOT_SENT, f"no connection: {reason}")
