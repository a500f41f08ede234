"""Finds an item's latest record in a stream, however old it is.

Full pages never change. So a node reads each of them once, and keeps a short hash of each record's key. Later searches
read only the pages that have the item's hash.

Rejected: a pointer from each item to its latest record. It would be simpler, but would slow down every write for the
benefit of a few retries.
"""

from functools import partial
from typing import Final

from xxhash import xxh32_digest

from quorate.base import steps
from quorate.data.fan_out import for_each
from quorate.data.key_locks import KeyLocks
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.tables import limits, streams
from quorate.data.tables.table import Table

_PAGES_PER_STEP: Final = 16
_CACHED_PAGE_OVERHEAD_BYTES: Final = 120
"""The memory that a remembered page takes, without its hashes."""


class StreamSearch:
    """Searches streams, and caches the key hashes of their pages. Each node has one."""

    def __init__(self) -> None:
        self._key_hashes_by_shard: dict[tuple[str, Key], dict[int, bytes]] = {}
        """(table id, head of the shard) → number of a full page → the concatenated hashes of its keys."""
        self._cached_bytes = 0
        self._last_used_ms = 0.0
        self._locks = KeyLocks()
        """Lets only one search of a shard run at a time, so that two do not read the same pages."""

    def forget_if_idle(self, monotonic_ms: float) -> None:
        if monotonic_ms - self._last_used_ms > limits.TOKEN_TTL_MS:
            self._key_hashes_by_shard, self._cached_bytes = {}, 0

    async def latest(
        self, session: Session, table: Table, head: Key, key: Key, first_page: int
    ) -> tuple[streams.Record | None, int]:
        """Find the latest record of the item `key`, in the pages from `first_page` on. Also returns the number of the
        shard's newest page, its head."""
        number, records = await streams.read_head_records(session, head)
        found, end = streams.latest_of(table, key, records), number
        while found is None and end > first_page:
            pages = range(max(first_page, end - _PAGES_PER_STEP), end)
            await session.pause()
            await steps.Wait[None](partial(self._locks.acquire, [head]))
            try:
                found, end = await self._search_pages(session, table, head, key, pages), pages.start
            finally:
                self._locks.release([head])
        return found, number

    async def _search_pages(
        self, session: Session, table: Table, head: Key, key: Key, pages: range
    ) -> streams.Record | None:
        self._last_used_ms = session.database.clock.monotonic_ms()
        known, wanted = self._key_hashes_by_shard.setdefault((table.id, head), {}), xxh32_digest(key[1])

        async def read(number: int) -> streams.Record | None:
            records = await streams.page_records(session, head, number)
            if number not in known and self._cached_bytes < limits.STREAM_HASHES_BYTES_MAX:
                known[number] = b"".join({xxh32_digest(table.key_of(one.keys)[1]): None for one in records})
                self._cached_bytes += _CACHED_PAGE_OVERHEAD_BYTES + len(known[number])
            return streams.latest_of(table, key, records) if wanted in known.get(number, wanted) else None

        candidates = [number for number in reversed(pages) if wanted in known.get(number, wanted)]
        # Use a new session, so that a failure here is not reported as a partly done write.
        return next(filter(None, await for_each(session.fork(), candidates, read)), None)
