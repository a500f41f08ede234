"""Declares and queries a table's local and global indexes.

The table's description defines its indexes, and the replicas' indexes (`data.indexes`) only make a query fast. If one
is not declared yet, is being built or is unavailable, the query reads the item collection (local) or the table (global)
instead, and sorts the items itself. So an index answers correctly as soon as it is in the description.
"""

from functools import partial

from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.keyspace import prefix_end, slot_of_tag
from quorate.data.indexes import IndexWalk
from quorate.data.session import Failed, Session
from quorate.data.tables import limits, reads
from quorate.data.tables.key_ranges import KeyRange
from quorate.data.tables.storage import UndecodedItems
from quorate.data.tables.table import CREATING_UNTIL_SETTING, Index, Table
from quorate.data.tables.values import Item, Value, comparable_bytes, item_size
from quorate.interface.index_queries import IndexesDocument, IndexRange
from quorate.interface.store import Store
from quorate.values.indexes import declarations
from quorate.values.indexes.item_keys import term_of


def _ttl_index_declaration(table: Table) -> declarations.Index:
    return declarations.Index(declarations.TTL_INDEX_NAME, attributes=((table.ttl_attribute, "N"),))


def _index_declaration(index: Index) -> declarations.Index:
    return declarations.Index(index.name, attributes=tuple([(name, kind) for name, kind in index.schema.attributes]))


async def declare_indexes(node: Store, bucket: bytes, table: Table | None) -> None:
    """Create and drop the replicas' indexes so that they match the table's description. If that fails, `upkeep` tries
    again."""
    wanted = [_index_declaration(index) for index in (table.indexes if table else ())]
    if table is not None and table.ttl_attribute:
        wanted.append(_ttl_index_declaration(table))
    declared = [index for index in node.indexes.declared(bucket) if index.attributes]
    create = [index for index in wanted if not any(map(index.is_like, declared))]
    drop = [index.name for index in declared if not any(map(index.is_like, wanted))]
    if create or drop:
        await steps.Wait[object](partial(node.indexes.change, declarations.IndexChange(bucket, create, drop)))


async def indexes_being_created(session: Session, node: Store, table: Table) -> list[str]:
    """Return the names of the newly added indexes that some node does not know yet, or is still building."""
    added = [index for index in table.indexes if CREATING_UNTIL_SETTING in index.settings]
    known = [index.name for index in added if index.settings[CREATING_UNTIL_SETTING] <= session.now_ms()]
    built = []
    if known:
        progress = await steps.Wait[IndexesDocument | Failure](partial(node.indexes.progress, table.bucket))
        built = [] if isinstance(progress, Failure) else [one.name for one in progress.indexes if one.state == "ready"]
    return [index.name for index in added if index.name not in known or index.name not in built]


def sort_position_of(table: Table, index: Index | None, item: Item) -> bytes:
    """Return the byte string by which an item is sorted in its table or, if `index` is given, in that index
    (`KeyRange`)."""
    return ((index and term_of(item, index.schema.attributes)) or b"") + table.key_of(item)[1]


async def read_page(
    session: Session,
    node: Store,
    table: Table,
    index: Index,
    partition_key: Value | None,
    places: KeyRange,
    reverse: bool,
    limit: int,
    segment: tuple[int, int] = (0, 1),
) -> reads.Page:
    """Read the first items in a range of an index, in its order. `partition_key` is None for a scan."""
    declared = [one for one in node.indexes.declared(table.bucket) if one.name == index.name]
    collection = table.collection_prefix(comparable_bytes(partition_key)) if index.local and partition_key else b""
    for usable in filter(_index_declaration(index).is_like, declared):
        end = places.prefix + places.stop if places.stop else places.prefix and prefix_end(places.prefix)
        span = IndexRange(places.prefix + places.start, end, reverse)
        walk = IndexWalk(
            session, node, table.bucket, usable, span, slot_of_tag(table.bucket, collection), False, segment
        )
        try:
            return await ListedItems(session, table, walk).page(index, reverse, limit)
        except Failed as error:
            if error.failure.kind == "overloaded" or not session.connected:
                raise
    if any(one not in node.indexes.declared(table.bucket) for one in declared):
        # The replicas have sent a newer ring, so `table` is outdated.
        raise Failed(Failure("unavailable", f"index '{index.name}' was deleted during the request; try again"))
    source = reads.query(session, table, KeyRange(collection)) if collection else reads.scan(session, table, segment)
    return await reads.read_page(session, _SortedSource(source, table, index, places, reverse), table, index, limit)


def ttl_index(node: Store, table: Table) -> declarations.Index | None:
    """Return the index of the table's TTL attribute, if it is declared."""
    return next(filter(_ttl_index_declaration(table).is_like, node.indexes.declared(table.bucket)), None)


class ListedItems:
    """Supplies the items that a query of the replicas' index finds. Implements `reads.Source`."""

    def __init__(self, session: Session, table: Table, walk: IndexWalk) -> None:
        self._session = session
        self._table = table
        self._walk = walk
        self._undecoded = UndecodedItems(session)
        self._step_places: list[bytes] = []
        """The sort positions (`sort_position_of`) of the hits from the walk's latest step, in order."""

    async def page(self, index: Index, reverse: bool, limit: int) -> reads.Page:
        """Read a page and sort it, because an item that moves during the walk can be found out of order."""
        page = await reads.read_page(self._session, self, self._table, index, limit)
        placed = {sort_position_of(self._table, index, item): item for item in page.items}
        order = sorted(placed, reverse=reverse)
        if page.full:
            # The next page starts after this page's last item. So drop the items that sort after a hit that did not
            # fit, or that hit would be skipped.
            last = next(reversed(placed))
            unused = [place for place in self._step_places if place != last and (place < last) == reverse]
            order = [place for place in order if not unused or (place > unused[0]) == reverse]
        return page._replace(items=[placed[place] for place in order])

    async def more(self, count: int) -> list[Item] | None:
        if not self._undecoded.results:
            if self._walk.rest is None:
                return None
            self._session.renew_rights()
            if not self._session.connected or self._walk.ahead_bytes > limits.PAGE_DECODED_BYTES_MAX:
                raise Failed(Failure("unavailable", "the index query was cancelled"))
            hits = [hit for hit in await self._walk.step(count) if hit.key.startswith(self._table.item_prefix)]
            self._step_places = [hit.place for hit in hits]
            self._undecoded.results += [hit.result for hit in hits]
        return await self._undecoded.decode_next()


class _SortedSource:
    """A `reads.Source` that reads another source to its end, and returns one page of those items in index order."""

    def __init__(self, source: reads.Source, table: Table, index: Index, places: KeyRange, reverse: bool) -> None:
        self._source: reads.Source | None = source
        self._table = table
        self._index = index
        self._key_range = places
        self._reverse = reverse

    async def more(self, count: int) -> list[Item] | None:
        source, self._source = self._source, None
        if source is None:
            return None
        table, index, places = self._table, self._index, self._key_range
        first: list[tuple[bytes, int, Item]] = []
        while (items := await source.more(limits.LISTED_ITEMS_MAX)) is not None:
            for item in items:
                entry = table.entry(item, index)
                if entry is not None and places.contains(place := sort_position_of(table, index, item)):
                    first.append((place, reads.weight(item_size(item), item_size(entry)), item))
            first.sort(reverse=self._reverse)
            if _truncate_to_page(first, count):
                # The page is full, so narrow the range: items beyond the last kept one cannot be part of it.
                last = first[-1][0][len(places.prefix) :]
                places = places._replace(start=last) if self._reverse else places._replace(stop=last)
        return [item for _, _, item in first]


def _truncate_to_page(entries: list[tuple[bytes, int, Item]], count: int) -> bool:
    """Truncate `entries` to `count` entries, or to the size of a page if that is less. Returns True if any were cut."""
    total = 0
    for kept, (_, size, _) in enumerate(entries[:-1], start=1):
        total += size
        if kept == count or total >= limits.PAGE_BYTES_MAX:
            del entries[kept:]
            return True
    return False
