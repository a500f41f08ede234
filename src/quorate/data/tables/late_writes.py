"""Adds stream records for writes that were in flight while the stream was enabled.

A node adds no stream record while its cached description of the table has no stream. Enabling a stream waits until
those caches have expired, but a write can take effect later: its node may stall, and a proposal that only one replica
has can be decided at any time. A reader that has scanned the table since would never see that write. So the item gets a
record afterwards:

- before the reply, if the write ends after its description has expired;
- before the reply to a retry that finds its result already stored, because its first attempt may have been such a
  write;
- in the background, if the outcome of the write is unknown.

No record is added if the item's latest record already shows the current item. If the previous item is unknown, the
record has the current item as both images.

Rejected: checking the description in each commit. That would be simpler, but would make every put a transaction on two
keys.
"""

from typing import Final

from quorate.base.failure import Failure
from quorate.data.database import Database
from quorate.data.keys import Key
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Session
from quorate.data.tables import limits, streams
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.storage import ITEM_DECODER, load, transact
from quorate.data.tables.table import Table
from quorate.data.tables.values import Item
from quorate.values.elements.changes import IF_ABSENT
from quorate.values.requests import PutRequest

IN_DOUBT_WRITES_MAX: Final = 10_000
"""The most writes with an unknown outcome that a node remembers. Further writes get their stream records only if their
clients retry."""
_SEARCHES_MAX: Final = 4
"""How many times a stream shard may be searched for an item's latest record before the transaction starts. Each search
covers the pages that writers filled during the previous search."""
_OUTCOME_UNKNOWN: Final = Failure(
    "unknown",
    "this write may have been applied without a record in the table's new stream, because a node that runs an "
    "older release wrote to the table; read the item",
)


def note_in_doubt(catalog: Catalog, table: Table, item: Item) -> None:
    """Remember a write whose outcome is unknown, so that the next round of upkeep resolves it."""
    if len(catalog.in_doubt) < IN_DOUBT_WRITES_MAX:
        catalog.in_doubt.append((table, table.key_attributes(item)))


async def resolve_in_doubt(database: Database, catalog: Catalog) -> None:
    """Resolve this node's in-doubt writes. After a temporary failure, move the write to the back of the queue and
    stop."""
    for _ in range(len(catalog.in_doubt)):
        session, (table, key) = Session(database), catalog.in_doubt.popleft()
        failure = await outcome_of(session, _resolve_write(session, catalog, table, key))
        if failure is not None and failure.kind != "caller":
            catalog.in_doubt.append((table, key))
            return
        await session.pause()


async def _resolve_write(session: Session, catalog: Catalog, table: Table, key: Item) -> None:
    """Settle a write of `key` whose outcome is unknown, and add its stream record if that is missing."""
    if await _current_table(session, catalog, table) is not None:
        # This no-op takes a new Paxos ballot. Afterwards the in-doubt write has either taken effect or never will.
        await session.put(PutRequest(*table.key_of(key), delete=True, condition=IF_ABSENT, repeated=True))
        await record_if_missed(session, catalog, table, key)


async def record_if_missed(
    session: Session, catalog: Catalog, used: Table, item: Item, change: tuple[Item | None, Item | None] | None = None
) -> None:
    """Add a stream record for `item` if a stream was enabled after the item's writer read the table's description.
    `used` is the description that the writer read."""
    table = await _current_table(session, catalog, used)
    if table is not None and table.stream not in (None, used.stream):
        await _record_current_state(session, catalog, table, item, change)


async def _current_table(session: Session, catalog: Catalog, used: Table) -> Table | None:
    table = await catalog.find(session, used.name)
    return table if table is not None and table.id == used.id and not table.deleting else None


async def record_retry(session: Session, catalog: Catalog, table: Table, item: Item) -> None:
    """Add the stream record for a retried write whose result is already stored. Skip it if the key has neither a value
    nor a tombstone, because then it was never written."""
    tombstones_last = session.store.transactions().completion_records_last_ms(table.bucket) >= limits.TOKEN_TTL_MS
    if not tombstones_last or (await session.get(table.key_of(item))).context.clock:
        await _record_current_state(session, catalog, table, item, may_have_record=True)


async def _record_current_state(
    session: Session,
    catalog: Catalog,
    table: Table,
    item: Item,
    change: tuple[Item | None, Item | None] | None = None,
    may_have_record: bool = False,
) -> None:
    """Add a record of the item's current state, unless its latest record shows that state. `change` is (old item, new
    item).

    `may_have_record` means that an earlier attempt may have added a record. If the stream does not reveal whether it
    did, this fails with an unknown outcome.
    """
    key, head = table.key_of(item), streams.head_key_for_item(table, item)
    assert head is not None, "the table has a stream"
    # Search the stream's full pages before the transaction. They never change, so the transaction need not read them.
    earlier, searched = await _find_latest_record(session, catalog, table, head, key)

    async def body(inside: Session) -> None:
        new = await load(inside, key, ITEM_DECODER)
        number, records = await streams.read_head_records(inside, head)
        filled = [one for page in range(searched, number) for one in await streams.page_records(inside, head, page)]
        latest = streams.latest_of(table, key, filled + records) or earlier
        if latest is not None and latest.leads_to(new):
            return
        if may_have_record and new is not None and latest is not None and latest.hides_result:
            raise Failed(_OUTCOME_UNKNOWN)
        old = change[0] if change is not None and change[1] == new else new
        if old is None and new is None:
            old = table.key_attributes(item)
        await streams.append(
            inside, head, [streams.make_change_record(table, old, new, inside.now_ms(), expired=False)]
        )

    await transact(session, [key, head], body)


async def _find_latest_record(
    session: Session, catalog: Catalog, table: Table, head: Key, key: Key
) -> tuple[streams.Record | None, int]:
    """Find the item's latest record. Also returns the number of the first page that could hold a later one."""
    latest, searched = None, 0
    for _ in range(_SEARCHES_MAX):
        found, number = await catalog.stream_search.latest(session, table, head, key, searched)
        latest, searched, filled = found or latest, number, number - searched
        if filled <= 1:
            break
    return latest, searched
