"""Read a collection in pages of about the same number of bytes, whatever the size of its elements."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from quorate.base.limits import MIB
from quorate.cli.import_export.redis.servers import Command, Server
from quorate.node.pages.members import TOO_MUCH

FIRST_COUNT = 32
COUNT_MAX = 500
PAGE_BYTES = MIB

Request = Callable[[int, Any, int], Command]
"""Builds the command for the next page from the number of elements read, the last element and the page size."""


class Pace:
    """Chooses `count`, the number of elements in the next page, from the size of the last page and what is left to
    read.

    `length` and `size_bytes` describe the whole collection, if they are known.
    """

    def __init__(
        self,
        count: int = FIRST_COUNT,
        page_bytes: int = PAGE_BYTES,
        length: int = 0,
        size_bytes: int = 0,
        count_max: int = COUNT_MAX,
    ) -> None:
        self._page_bytes = page_bytes
        self._left, self._left_bytes = length, size_bytes
        self._count_max = count_max
        # Start a large collection with one element, because the first elements may be the large ones.
        self.count = count if size_bytes <= page_bytes else 1

    def received(self, elements: int, page: Any) -> None:
        size_bytes = _size_of(page)
        self._left, self._left_bytes = self._left - elements, self._left_bytes - size_bytes
        like_the_last = self._page_bytes * max(1, elements) // (1 + size_bytes)
        count = min(self._count_max, 2 * self.count, like_the_last)
        if self._left > 0 and self._left_bytes > self._page_bytes:
            count = min(count, self._page_bytes * self._left // self._left_bytes)
        self.count = max(1, count)


def pages(server: Server, reply: Any, request: Request, pace: Pace) -> Iterator[list[Any]]:
    """Yield the pages of a list or stream, beginning with `reply`, the first page. Raises the errors of
    `Server.checked`."""
    done, last = 0, None
    while True:
        if pace.count > 1 and isinstance(reply, Exception) and TOO_MUCH in str(reply):
            pace.count = 1
        else:
            yield server.checked(reply)
            if len(reply) < pace.count:
                return
            done, last = done + len(reply), reply[-1]
            pace.received(len(reply), reply)
        reply = server.ask(*request(done, last, pace.count))


def _size_of(reply: Any) -> int:
    return len(reply) if isinstance(reply, bytes) else sum(map(_size_of, reply)) if isinstance(reply, list) else 0
