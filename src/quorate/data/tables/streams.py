"""A table's stream, which records every change exactly once, and keeps each item's changes in order.

A change and its record commit in one transaction, so neither exists without the other. Each shard has a *head* key,
which holds its latest records. A full head becomes a numbered page, which expires after 24 hours. A record's position
consists of its page number and its offset in that page, so a reader needs no listing.

All writers of a shard change its head, and those that wait at one node commit together (`writes`). Keeping pending
records inside each item would avoid that shared key, but every proposal, repair and restore would then have to transfer
them.
"""

from collections.abc import Sequence
from typing import Final

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.tables import limits
from quorate.data.tables.errors import TableError, not_found
from quorate.data.tables.storage import decoded, encode, load, put_request, store
from quorate.data.tables.table import Stream, Table
from quorate.data.tables.values import Item, item_size
from quorate.dynamo.requests import GetResult
from quorate.values.indexes.item_keys import sortable_bytes
from quorate.values.requests import PutRequest

PAGE_POSITIONS: Final = 1_000
"""The number of positions reserved for each page, which is more than the number of records that fit in one."""


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    """One change of an item, as a stream stores it."""

    at_ms: int
    event: str
    """`INSERT`, `MODIFY` or `REMOVE`."""
    keys: Item
    """The item's key attributes."""
    old: Item | None = None
    """The item before the change, if it existed and the stream's view includes it."""
    new: Item | None = None
    """The item after the change, if it exists and the stream's view includes it."""
    expired: bool = False
    """True if the item was removed because its TTL had passed."""
    digest: int = 0
    """A hash of the new item, if the stream's view omits the item itself. Records from older releases lack it."""

    @property
    def size(self) -> int:
        return item_size(self.keys) + item_size(self.old) + item_size(self.new)

    @property
    def hides_result(self) -> bool:
        """True if the record has neither the new item nor its hash, so that the result of the change is unknown."""
        return self.event != "REMOVE" and self.new is None and not self.digest

    def leads_to(self, item: Item | None) -> bool:
        """True if the record shows that the change resulted in `item`."""
        if item is None:
            return self.event == "REMOVE"
        return self.new == item or self.digest == _digest(item)


def _digest(item: Item) -> int:
    """Hash an item, for `Record.digest`."""
    return xxh3_64_intdigest(encode(item))


class Page(msgspec.Struct):
    """Consecutive records of one shard, stored under one key."""

    number: int = 0
    last_ms: int = 0
    """The time of the shard's latest record. No later record gets an earlier time, even if its writer's clock lags."""
    records: list[msgspec.Raw] = []
    closed: bool | msgspec.UnsetType = msgspec.UNSET
    """Set in the head when the table is being deleted. The shard then refuses further records."""


_PAGE_DECODER: Final = msgspec.json.Decoder(Page)
_RECORD_DECODER: Final = msgspec.json.Decoder(Record)


def head_key(table: Table, stream: Stream, shard: int) -> Key:
    return table.bucket, b"s%d.%d" % (stream.created_ms, shard)


def head_key_for_item(table: Table, item: Item) -> Key | None:
    """The head of the shard that records this item's changes, or None if the table has no enabled stream."""
    if table.stream is None:
        return None
    name, kind = table.schema.partition[0]
    return head_key(
        table, table.stream, xxh3_64_intdigest(sortable_bytes(kind, item[name][kind])) % table.stream.shards
    )


def _page_key(head: Key, number: int) -> Key:
    return head[0], b"%b.%d" % (head[1], number)


async def _load_page(session: Session, head: Key, number: int) -> Page | None:
    return decoded(await session.get(_page_key(head, number)), _PAGE_DECODER)


def make_change_record(table: Table, old: Item | None, new: Item | None, now_ms: int, expired: bool) -> Record:
    assert table.stream is not None, "only a table with a stream has records"
    event, view = "INSERT" if old is None else "REMOVE" if new is None else "MODIFY", table.stream.view
    keys = table.key_attributes(old or new or {})
    images = old if "OLD" in view else None, new if "NEW" in view else None
    return Record(now_ms, event, keys, *images, expired, 0 if new is None or "NEW" in view else _digest(new))


def _add_records(page: Page, records: Sequence[Record]) -> tuple[Page, list[Page]]:
    """Add records to the head `page`. Returns the new head, and the pages that have become full."""
    full = []
    for record in records:
        page.last_ms = max(page.last_ms, record.at_ms)
        page.records.append(msgspec.Raw(encode(msgspec.structs.replace(record, at_ms=page.last_ms))))
        if sum(map(len, page.records)) > limits.STREAM_PAGE_BYTES:
            full.append(page)
            page = Page(page.number + 1, page.last_ms)
    return page, full


def put_with_record(head: Key, found: GetResult, record: Record) -> PutRequest | None:
    """The put that adds `record` to the head `found`. None if that needs `append`: the head is full or closed."""
    page, full = _add_records(decoded(found, _PAGE_DECODER) or Page(), [record])
    return None if full or page.closed is True else put_request(head, page)


async def append(inside: Session, head: Key, records: Sequence[Record]) -> None:
    """Add records to a shard, inside a transaction. Raises `TableError` if the table is being deleted."""
    page = await load(inside, head, _PAGE_DECODER) or Page()
    if page.closed is True:
        raise not_found()
    page, full = _add_records(page, records)
    workspace = inside.workspace
    assert workspace is not None, "the caller runs a transaction"
    full_keys = [_page_key(head, one.number) for one in full]
    if full and workspace.lacks([key for key in full_keys if key not in workspace.reads and not workspace.load(key)]):
        # The batch of transactions will run again once these page keys are read. Its later transactions may fill more
        # pages, so request twice as many keys.
        filled = page.number - (decoded(workspace.reads[head], _PAGE_DECODER) or Page()).number
        workspace.lacks([_page_key(head, page.number + ahead) for ahead in range(filled - 1)])
    for key, one in zip(full_keys, full, strict=True):
        await store(inside, key, one, limits.STREAM_RETENTION_MS)
    await store(inside, head, page)


async def close(inside: Session, head: Key) -> Page:
    """Stop further records in a shard, inside a transaction. Returns its final head."""
    page = await load(inside, head, _PAGE_DECODER) or Page()
    if page.closed is not True:
        page.closed = True
        await store(inside, head, page)
    return page


async def copy_page(session: Session, head: Key, copy: Key, number: int) -> None:
    """Copy a full page to the shard whose head is `copy`. It expires at the same time as the original."""
    page = await _load_page(session, head, number)
    if page is not None:
        left_ms = page.last_ms + limits.STREAM_RETENTION_MS - session.now_ms()
        await store(session, _page_key(copy, number), page, max(1, left_ms))


async def read_end_position(session: Session, head: Key) -> int:
    """The position after the latest record."""
    page = await load(session, head, _PAGE_DECODER) or Page()
    return page.number * PAGE_POSITIONS + len(page.records)


async def read_head_records(session: Session, head: Key) -> tuple[int, list[Record]]:
    """The page number of a shard's head, and the records in it."""
    page = await load(session, head, _PAGE_DECODER) or Page()
    return page.number, [_RECORD_DECODER.decode(raw) for raw in page.records]


async def page_records(session: Session, head: Key, number: int) -> list[Record]:
    """The records in a full page. An expired page has none."""
    page = await _load_page(session, head, number) or Page()
    return [_RECORD_DECODER.decode(raw) for raw in page.records]


def latest_of(table: Table, key: Key, records: Sequence[Record]) -> Record | None:
    return next((record for record in reversed(records) if table.key_of(record.keys) == key), None)


async def find_position_at(session: Session, head: Key, at_ms: int = 0) -> int:
    """The position of the first record that has not expired, and is not older than `at_ms`."""
    at_ms = max(at_ms, session.now_ms() - limits.STREAM_RETENTION_MS)
    found, low = await load(session, head, _PAGE_DECODER) or Page(), 0
    while low < found.number:
        middle = (low + found.number) // 2
        page = await _load_page(session, head, middle)
        if page is None or page.last_ms < at_ms:
            low = middle + 1
        else:
            found = page
    return found.number * PAGE_POSITIONS + sum([_RECORD_DECODER.decode(raw).at_ms < at_ms for raw in found.records])


async def read(session: Session, head: Key, position: int, limit: int) -> tuple[list[tuple[int, Record]], int]:
    """Read records from `position` on. Returns them with their positions, and the position at which to continue. Raises
    `TableError` if they have expired."""
    latest = await load(session, head, _PAGE_DECODER) or Page()
    found: list[tuple[int, Record]] = []
    size = 0
    for number in range(position // PAGE_POSITIONS, latest.number + 1):
        page = latest if number == latest.number else await _load_page(session, head, number)
        if page is None:
            raise TableError(
                "TrimmedDataAccessException",
                "The operation attempted to read past the oldest stream record in a shard.",
            )
        for raw in page.records[position % PAGE_POSITIONS :]:
            if len(found) == limit or (found and size + len(raw) > limits.PAGE_BYTES_MAX):
                return found, position
            found.append((position, _RECORD_DECODER.decode(raw)))
            position, size = position + 1, size + len(raw)
        if page is not latest:
            position = (number + 1) * PAGE_POSITIONS
    return found, position
