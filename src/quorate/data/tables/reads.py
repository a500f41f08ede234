"""Reads items: by key, as a snapshot, and in the pages of a query or scan."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.data.keys import Key
from quorate.data.session import Failed, Session
from quorate.data.tables import limits
from quorate.data.tables.key_ranges import KeyRange
from quorate.data.tables.storage import UndecodedItems, reserve_decoded
from quorate.data.tables.table import Index, Table
from quorate.data.tables.values import Item, item_size
from quorate.data.transactions.runner import atomically
from quorate.dynamo.requests import GetResult
from quorate.interface.store import KeysRequest


class Source(Protocol):
    """Supplies the items of a query or scan, a few at a time."""

    async def more(self, count: int) -> list[Item] | None:
        """The next items, at most `count` and possibly none. Returns None at the end."""


class Listing:
    """Supplies the items in a range of a table's keys, by listing them. Implements `Source`."""

    def __init__(self, session: Session, request: KeysRequest) -> None:
        self._session = session
        self._request: KeysRequest | None = request
        self._undecoded = UndecodedItems(session)

    @property
    def holds_items(self) -> bool:
        """True if some items have been read, but not yet returned by `more`."""
        return bool(self._undecoded.results)

    async def more(self, count: int) -> list[Item] | None:
        session, request = self._session, self._request
        if self._undecoded.results:
            return await self._undecoded.decode_next()
        if request is None:
            return None
        if request.cursor:
            await session.pause()
            session.renew_rights()
            if not session.connected:
                raise Failed(Failure("unavailable", "the client closed the connection"))
        page = await session.keys(replace(request, limit=min(count, limits.LISTED_ITEMS_MAX), values=True))
        self._request = replace(request, cursor=page.cursor) if page.cursor else None
        self._undecoded.results += page.results
        return await self._undecoded.decode_next()


def scan(session: Session, table: Table, segment: tuple[int, int] = (0, 1), after: Item | None = None) -> Listing:
    after_key = table.key_of(after)[1] if after else b""
    return Listing(session, KeysRequest(table.bucket, table.item_prefix, segment=segment, after=after_key))


def query(session: Session, table: Table, keys: KeyRange, reverse: bool = False) -> Listing:
    return Listing(session, KeysRequest(table.bucket, keys.prefix, start=keys.start, stop=keys.stop, reverse=reverse))


class Page(NamedTuple):
    items: list[Item]
    """The whole items, even if they were read through an index."""
    size: int
    """The total size of the items, or of their projections if they were read through an index."""
    full: bool
    """True if the page has ended at a limit, so that more items may follow."""


def weight(whole_size: int, entry_size: int) -> int:
    """Return how many bytes an index entry counts towards the page size limit. This is at least a fixed fraction of the
    whole item's size, because the whole item is held in memory."""
    return max(entry_size, whole_size // limits.ITEM_BYTES_PER_PAGE_BYTE)


async def read_page(session: Session, source: Source, table: Table, index: Index | None, limit: int) -> Page:
    """Read up to `limit` items, or fewer if they reach 1 MB or take much memory. Skip items outside `index`."""
    items: list[Item] = []
    size = filled = decoded_bytes = 0
    while (more := await source.more(limit - len(items))) is not None:
        for item in more:
            entry = item if index is None else table.entry(item, index)
            if entry is None:
                continue
            items.append(item)
            entry_size = item_size(entry)
            size += entry_size
            whole_size = entry_size if entry is item else item_size(item)
            filled += weight(whole_size, entry_size)
            if whole_size > limits.LONG_JSON_BYTES // 8:  # An item's JSON can be eight times the item's size.
                decoded_bytes += await reserve_decoded(session, item)
            if len(items) == limit or filled >= limits.PAGE_BYTES_MAX or decoded_bytes >= limits.PAGE_DECODED_BYTES_MAX:
                return Page(items, size, full=True)
    return Page(items, size, full=False)


async def snapshot(session: Session, keys: Sequence[Key]) -> list[GetResult]:
    """Read the keys in one transaction, so that all results are from the same moment."""

    async def body(inside: Session) -> list[GetResult]:
        return [await inside.get(key) for key in keys]

    return await atomically(session, sorted(keys), body)
