"""Queries a local or global index.

An index is a function of the items, and has no keys of its own. A query reads the item collection (local) or the table
(global), and keeps the first items in the order of the index. So an index is always consistent, and needs no backfill.
"""

from __future__ import annotations

from quorate.core.item_keys import term_of
from quorate.core.tables import limits
from quorate.core.tables.table import Index, Table
from quorate.core.tables.values import Item, Value, comparable
from quorate.data.session import Session
from quorate.data.tables import reads
from quorate.data.tables.key_ranges import KeyRange


def place_of(table: Table, index: Index | None, item: Item) -> bytes:
    """Where an item is in a table, or in an index that holds it."""
    return ((index and term_of(item, index.schema.attributes)) or b"") + table.key_of(item)[1]


class IndexQuery:
    """A `reads.Source` of the items in a range of an index."""

    def __init__(
        self, session: Session, table: Table, index: Index, partition_key: Value, places: KeyRange, reverse: bool
    ) -> None:
        self._session = session
        self._table = table
        self._index = index
        self._partition_key = partition_key
        self._places: KeyRange | None = places
        self._reverse = reverse

    async def more(self, count: int) -> list[Item] | None:
        table, index, places = self._table, self._index, self._places
        if places is None:
            return None
        if index.local:
            collection = KeyRange(table.collection_prefix(comparable(self._partition_key)))
            source = reads.query(self._session, table, collection)
        else:
            source = reads.scan(self._session, table)
        first: list[tuple[bytes, int, Item]] = []
        is_cut = False
        while (items := await source.more(limits.LISTED_ITEMS_MAX)) is not None:
            for item in items:
                term = term_of(item, index.schema.attributes)
                if term is not None and term.startswith(places.prefix):
                    place = term + table.key_of(item)[1]
                    if places.contains(place):
                        first.append((place, reads.weight(item, table.entry(item, index)), item))
            first.sort(reverse=self._reverse)
            if _cut(first, count):
                # Nothing after the last item that is kept can be among the first.
                is_cut, last = True, first[-1][0][len(places.prefix) :]
                places = places._replace(start=last) if self._reverse else places._replace(stop=last)
        self._places = self._places.after(first[-1][0], self._reverse) if is_cut and self._places else None
        return [item for _, _, item in first]


def _cut(entries: list[tuple[bytes, int, Item]], count: int) -> bool:
    """Keep at most `count` entries, and no more than fill a page. True if any were dropped."""
    total = 0
    for kept, (_, size, _) in enumerate(entries[:-1], start=1):
        total += size
        if kept == count or total >= limits.PAGE_BYTES_MAX:
            del entries[kept:]
            return True
    return False
