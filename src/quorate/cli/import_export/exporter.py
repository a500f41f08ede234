"""The export of a bucket: every key with its values, one JSON object a line (`export_format`).

A value that is written while the export runs may be in it or not. `whole_export` keeps transactions whole.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.cli.common.retry import Patience
from quorate.cli.import_export.export_format import Value, read_value, write_line
from quorate.node.pages.members import TOO_LARGE_FOR_ONE_VALUE

CONCURRENCY_DEFAULT = 64

ReadPart = Callable[[bytes, bytes], Awaitable[list[Any]]]
"""A function that takes a key and a cursor, and returns the reply to KV.GETPART."""


def can_split_transactions(properties: dict[str, Any]) -> bool:
    """True if transactions can write to a bucket with these properties, now or after the change in progress."""
    kinds = (properties["conflicts"], properties.get("becomes", {}).get("conflicts"))
    return "none" in kinds and not properties.get("read_only")


async def lines_in_parts(key: bytes, read: Callable[[bytes], Awaitable[list[Any]]]) -> AsyncIterator[bytes]:
    """Yield the lines of a collection that is too large for one line. `read(cursor)` returns a part, like KV.GETPART.

    All lines get the expiry of the first. Otherwise an import could find that only some of them have expired.
    """
    cursor, members, first = b"", 0, None
    while part := await read(cursor):
        data, content_type, expires_ms, count, cursor, *more = part
        first = first or read_value(b"", content_type, expires_ms, *more)
        yield write_line(key, [replace(first, data=data, members_before=members)])
        members += count
        if not cursor:
            return


class Stored(NamedTuple):
    """The result of reading one key for an export."""

    context: bytes
    values: list[Value]


class Source(Protocol):
    """The bucket that an export reads."""

    async def keys_page(self, prefix: str, limit: int, cursor: str) -> tuple[list[str], str]: ...

    async def get(self, key: str) -> Stored: ...


class Exporter:
    """Exports all keys of `source`, with at most `concurrency` values in memory.

    After each page of keys, it calls `on_page` with the number of keys so far.
    """

    def __init__(
        self,
        source: Source,
        patience: Patience,
        concurrency: int = CONCURRENCY_DEFAULT,
        on_page: Callable[[int], None] = lambda count: None,
        read_part: ReadPart | None = None,
    ) -> None:
        self.keys = 0
        """The number of keys exported so far."""
        self._read_part = read_part
        self._source = source
        self._patience = patience
        self._concurrency = concurrency
        self._on_page = on_page

    async def lines(self) -> AsyncIterator[bytes]:
        """Yield the lines of the export, each with its newline. Raises `Unavailable` if the cluster stays
        unavailable."""
        reading: deque[tuple[str, asyncio.Task[bytes | None]]] = deque()
        try:
            async for key in self._keys():
                reading.append((key, asyncio.create_task(self._line(key))))
                if len(reading) == self._concurrency:
                    async for line in self._lines_of(*reading.popleft()):
                        yield line
            while reading:
                async for line in self._lines_of(*reading.popleft()):
                    yield line
        finally:
            for _, task in reading:
                task.cancel()
            await asyncio.gather(*[task for _, task in reading], return_exceptions=True)

    async def _lines_of(self, key: str, task: asyncio.Task[bytes | None]) -> AsyncIterator[bytes]:
        line = await task
        self.keys += line != b""
        if line:
            yield line
        if line is not None or self._read_part is None:
            return
        name, read_part = key.encode("utf-8", "surrogateescape"), self._read_part
        async for part in lines_in_parts(name, lambda cursor: self._patience.call(partial(read_part, name, cursor))):
            yield part

    async def _keys(self) -> AsyncIterator[str]:
        cursor, count = "", 0
        while True:
            page, cursor = await self._patience.call(partial(self._source.keys_page, "", LIST_PAGE_KEYS_MAX, cursor))
            for key in page:
                yield key
            count += len(page)
            self._on_page(count)
            if not cursor:
                return

    async def _line(self, key: str) -> bytes | None:
        """Return the export line of `key`, or None if its collection is so large that it must be read in parts."""
        try:
            got = await self._patience.call(partial(self._source.get, key))
        except CallerError as error:
            if self._read_part is None or TOO_LARGE_FOR_ONE_VALUE not in str(error):
                raise
            return None
        if not got.values:
            return b""  # The key was deleted after it was listed.
        return write_line(key.encode("utf-8", "surrogateescape"), got.values)
