"""Declares and queries a table's local and global indexes.

The table's description is what counts. The replicas' indexes (`data.indexes`) only make a query fast. If one is not
declared yet, or is being built, the query reads the item collection (local) or the table (global), and keeps the first
items in the order of the index. So an index answers correctly from the moment that it is in the description.
"""

from __future__ import annotations

from functools import partial

from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.keyspace import prefix_end, slot_of_tag
from quorate.data.indexes import hits
from quorate.data.session import Failed, Session
from quorate.data.tables import limits, reads
from quorate.data.tables.key_ranges import KeyRange
from quorate.data.tables.storage import Undecoded
from quorate.data.tables.table import CREATING_UNTIL, Index, Table
from quorate.data.tables.values import Item, Value, comparable, item_size
from quorate.node.indexes import declarations
from quorate.node.indexes.item_keys import term_of
from quorate.node.indexes.queries import IndexesDocument, IndexRange
from quorate.node.store import Store


def _declaration(index: Index) -> declarations.Index:
    return declarations.Index(index.name, attributes=tuple([(name, kind) for name, kind in index.schema.attributes]))


async def declare(node: Store, bucket: bytes, table: Table | None) -> None:
    """Have the replicas keep exactly the table's indexes. If that fails, `upkeep` tries again."""
    wanted = [_declaration(index) for index in (table.indexes if table else ())]
    declared = [index for index in node.indexes.declared(bucket) if index.attributes]
    create = [index for index in wanted if not any(map(index.is_like, declared))]
    drop = [index.name for index in declared if not any(map(index.is_like, wanted))]
    if create or drop:
        await steps.Wait[object](partial(node.indexes.change, declarations.IndexChange(bucket, create, drop)))


async def being_created(session: Session, node: Store, table: Table) -> list[str]:
    """The names of the added indexes that some node does not know yet, or is still building."""
    added = [index for index in table.indexes if CREATING_UNTIL in index.settings]
    known = [index.name for index in added if index.settings[CREATING_UNTIL] <= session.now_ms()]
    built = []
    if known:
        progress = await steps.Wait[IndexesDocument | Failure](partial(node.indexes.progress, table.bucket))
        built = [] if isinstance(progress, Failure) else [one.name for one in progress.indexes if one.state == "ready"]
    return [index.name for index in added if index.name not in known or index.name not in built]


def place_of(table: Table, index: Index | None, item: Item) -> bytes:
    """Where an item is in a table, or in an index that holds it."""
    return ((index and term_of(item, index.schema.attributes)) or b"") + table.key_of(item)[1]


class IndexQuery:
    """A `reads.Source` of the items in a range of an index."""

    def __init__(
        self,
        session: Session,
        node: Store,
        table: Table,
        index: Index,
        partition_key: Value,
        places: KeyRange,
        reverse: bool,
    ) -> None:
        self._session = session
        self._node = node
        self._table = table
        self._index = index
        self._collection = table.collection_prefix(comparable(partition_key)) if index.local else b""
        self._places: KeyRange | None = places
        self._reverse = reverse
        self._undecoded = Undecoded(session)

    async def more(self, count: int) -> list[Item] | None:
        if self._undecoded.results:
            return await self._undecoded.some()
        if self._places is None:
            return None
        for declared in filter(_declaration(self._index).is_like, self._node.indexes.declared(self._table.bucket)):
            try:
                return await self._look_up(declared, self._places, min(count, limits.LISTED_ITEMS_MAX))
            except Failed as error:
                if error.failure.kind == "overloaded":
                    raise
        return await self._search(self._places, count)

    async def _look_up(self, declared: declarations.Index, places: KeyRange, count: int) -> list[Item]:
        table, prefix = self._table, places.prefix
        span = IndexRange(
            prefix + places.start, prefix + places.stop if places.stop else prefix_end(prefix), self._reverse
        )
        slot = slot_of_tag(table.bucket, self._collection)
        found = await hits(self._session, self._node, table.bucket, declared, span, count, slot)
        if found.rest is None:
            self._places = None
        elif self._reverse:
            self._places = places._replace(stop=found.rest.end[len(prefix) :])
        else:
            self._places = places._replace(start=found.rest.begin[len(prefix) :])
        results = [one for key, one in zip(found.keys, found.results, strict=True) if key.startswith(table.item_prefix)]
        self._undecoded.results += results
        return await self._undecoded.some()

    async def _search(self, places: KeyRange, count: int) -> list[Item]:
        table, index = self._table, self._index
        if index.local:
            source = reads.query(self._session, table, KeyRange(self._collection))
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
                        weight = reads.weight(item_size(item), item_size(table.entry(item, index)))
                        first.append((place, weight, item))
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
