"""Reads items: by key, as a snapshot, and in the pages of a query or scan. Every read is consistent."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from quorate.core.store import Failure, KeysRequest
from quorate.core.tables import limits
from quorate.core.tables.table import Index, Table
from quorate.core.tables.values import Item, item_size
from quorate.data.keys import Key
from quorate.data.session import Failed, Session
from quorate.data.tables.key_ranges import KeyRange
from quorate.data.tables.storage import ITEMS, decoded, load
from quorate.data.transactions.runner import atomically


class Source(Protocol):
    """Items in some order."""

    async def more(self, count: int) -> list[Item] | None:
        """Up to `count` further items, possibly none. None: there are no more."""
        ...


class Listing:
    """The items in a listing of a table's keys."""

    def __init__(self, session: Session, request: KeysRequest) -> None:
        self._session = session
        self._request: KeysRequest | None = request

    async def more(self, count: int) -> list[Item] | None:
        session, request = self._session, self._request
        if request is None:
            return None
        if request.cursor:
            await session.pause()
            session.renew_rights()
            if not session.connected:
                raise Failed(Failure("unavailable", "the client closed the connection"))
        page = await session.keys(replace(request, limit=min(count, limits.LISTED_ITEMS_MAX), values=True))
        self._request = replace(request, cursor=page.cursor) if page.cursor else None
        return [item for found in page.results if (item := decoded(found, ITEMS))]


def scan(session: Session, table: Table, segment: tuple[int, int] = (0, 1), after: Item | None = None) -> Listing:
    after_key = table.key_of(after)[1] if after else b""
    return Listing(session, KeysRequest(table.bucket, table.item_prefix, segment=segment, after=after_key))


def query(session: Session, table: Table, keys: KeyRange, reverse: bool = False) -> Listing:
    return Listing(session, KeysRequest(table.bucket, keys.prefix, start=keys.start, stop=keys.stop, reverse=reverse))


class Page(NamedTuple):
    items: list[Item]
    """Whole items, also of an index."""
    size: int
    """Of the items, or of their entries in the index."""
    full: bool
    """It has ended at a limit, so more items may follow."""


def weight(item: Item, entry: Item | None) -> int:
    """How much of a page an entry of an index fills. The whole item is in memory, so a share of that counts too."""
    return max(item_size(entry), item_size(item) // limits.ITEM_BYTES_PER_PAGE_BYTE)


async def read_page(session: Session, source: Source, table: Table, index: Index | None, limit: int) -> Page:
    """The next `limit` items that are in the index, or fewer if they reach 1 MB."""
    items: list[Item] = []
    size = filled = 0
    while (more := await source.more(limit - len(items))) is not None:
        for item in more:
            entry = item if index is None else table.entry(item, index)
            if entry is None:
                continue
            items.append(item)
            entry_size = item_size(entry)
            size += entry_size
            filled += entry_size if entry is item else weight(item, entry)
            if len(items) == limit or filled >= limits.PAGE_BYTES_MAX:
                return Page(items, size, full=True)
    return Page(items, size, full=False)


async def snapshot(session: Session, keys: Sequence[Key]) -> list[Item | None]:
    """What the keys held at one moment."""

    async def body(inside: Session) -> list[Item | None]:
        items = []
        for key in keys:
            item = await load(inside, key, ITEMS)
            items.append(item)
        return items

    return await atomically(session, sorted(keys), body)
