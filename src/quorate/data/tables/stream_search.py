"""Finds the latest record of an item, however far back in its shard.

Full pages never change. So a node reads each of them once, and keeps a short hash of the key of each record. Further
searches read only the pages that have the item's hash.

Rejected: a key for each item that names its latest record. It would slow down every write for a few retries.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from xxhash import xxh32_digest

from quorate.base import steps
from quorate.data.fan_out import for_each
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.tables import limits, streams
from quorate.data.tables.table import Table
from quorate.data.transactions.locks import KeyLocks

_PAGES_PER_STEP: Final = 16
_ENTRY_BYTES: Final = 120
"""The memory of a page's entry, without its hashes."""


class StreamSearch:
    """Of one node."""

    def __init__(self) -> None:
        self._hashes: dict[tuple[str, Key], dict[int, bytes]] = {}
        """(table's id, head) → number of a full page → the hashes of its keys."""
        self._bytes = 0
        self._used_ms = 0.0
        self._turns = KeyLocks()
        """Searches of one shard take turns, so that they do not read the same pages."""

    def forget_if_idle(self, monotonic_ms: float) -> None:
        if monotonic_ms - self._used_ms > limits.TOKEN_LIFETIME_MS:
            self._hashes, self._bytes = {}, 0

    async def latest(
        self, session: Session, table: Table, head: Key, key: Key, first_page: int
    ) -> tuple[streams.Record | None, int]:
        """The item's latest record from `first_page` on, and the number of the page that was the head."""
        number, records = await streams.head_records(session, head)
        found, end = streams.latest_of(table, key, records), number
        while found is None and end > first_page:
            pages = range(max(first_page, end - _PAGES_PER_STEP), end)
            await session.pause()
            await steps.Wait[None](partial(self._turns.acquire, [head]))
            try:
                found, end = await self._search(session, table, head, key, pages), pages.start
            finally:
                self._turns.release([head])
        return found, number

    async def _search(self, session: Session, table: Table, head: Key, key: Key, pages: range) -> streams.Record | None:
        self._used_ms = session.database.clock.monotonic_ms()
        known, wanted = self._hashes.setdefault((table.id, head), {}), xxh32_digest(key[1])

        async def read(number: int) -> streams.Record | None:
            records = await streams.page_records(session, head, number)
            if number not in known and self._bytes < limits.STREAM_HASHES_BYTES_MAX:
                known[number] = b"".join({xxh32_digest(table.key_of(one.keys)[1]): None for one in records})
                self._bytes += _ENTRY_BYTES + len(known[number])
            return streams.latest_of(table, key, records) if wanted in known.get(number, wanted) else None

        candidates = [number for number in reversed(pages) if wanted in known.get(number, wanted)]
        # A session of its own: a failure here is no partly done command.
        return next(filter(None, await for_each(session.fork(), candidates, read)), None)
