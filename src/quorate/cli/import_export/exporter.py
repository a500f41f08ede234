"""The export of a bucket: every key with its values, one JSON object a line (`export_format`).

A value that is written while the export runs may be in it or not.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, Protocol

from quorate.cli.common.retry import Patience
from quorate.cli.import_export.export_format import Value, write_line
from quorate.core.limits import LIST_PAGE_KEYS_MAX

CONCURRENCY_DEFAULT = 64


class Source(Protocol):
    """A bucket to read, such as `quorate.aio.Bucket`."""

    async def keys_page(self, prefix: Any = ..., limit: int = ..., cursor: str = ...) -> tuple[list[str], str]: ...

    async def get(self, key: Any) -> Any: ...


class Exporter:
    """Reads all of `source`, with at most `concurrency` values in memory. `on_page(keys so far)` follows each page."""

    def __init__(
        self,
        source: Source,
        patience: Patience,
        concurrency: int = CONCURRENCY_DEFAULT,
        on_page: Callable[[int], None] = lambda count: None,
    ) -> None:
        self._source = source
        self._patience = patience
        self._concurrency = concurrency
        self._on_page = on_page

    async def lines(self) -> AsyncIterator[bytes]:
        """The lines, each with its newline. Raises `Unavailable` if the cluster stays unavailable."""
        reading: deque[asyncio.Task[bytes]] = deque()
        try:
            async for key in self._keys():
                reading.append(asyncio.create_task(self._line(key)))
                if len(reading) == self._concurrency and (line := await reading.popleft()):
                    yield line
            while reading:
                if line := await reading.popleft():
                    yield line
        finally:
            for task in reading:
                task.cancel()
            await asyncio.gather(*reading, return_exceptions=True)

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

    async def _line(self, key: str) -> bytes:
        got = await self._patience.call(partial(self._source.get, key))
        if not got:
            return b""  # Deleted since it was listed.
        values = [Value(each.data, each.content_type, each.expires_ms) for each in got.siblings]
        return write_line(key.encode("utf-8", "surrogateescape"), values)
