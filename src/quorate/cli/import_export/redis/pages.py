"""Read a list or a stream in pages of about the same number of bytes, whatever the size of its elements."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from quorate.cli.import_export.redis.servers import Command, Server
from quorate.core.limits import MIB
from quorate.core.pages.members import TOO_MUCH

FIRST_COUNT = 32
COUNT_MAX = 500
PAGE_BYTES = MIB

Request = Callable[[int, Any, int], Command]
"""The command for a page, from the number of elements so far, the last of them (or None), and the number wanted."""


def pages(server: Server, reply: Any, request: Request) -> Iterator[list[Any]]:
    """`reply` is that to `request(0, None, FIRST_COUNT)`. Raises as `Server.checked` does."""
    done, last, count = 0, None, FIRST_COUNT
    while True:
        if count > 1 and isinstance(reply, Exception) and TOO_MUCH in str(reply):
            count = 1
        else:
            yield server.checked(reply)
            if len(reply) < count:
                return
            done, last = done + count, reply[-1]
            count = max(1, min(COUNT_MAX, 2 * count, PAGE_BYTES * count // (1 + _size_of(reply))))
        reply = server.ask(*request(done, last, count))


def _size_of(reply: Any) -> int:
    return len(reply) if isinstance(reply, bytes) else sum(map(_size_of, reply)) if isinstance(reply, list) else 0
