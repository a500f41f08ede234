"""Gives a stream the writes that were under way while it was enabled.

A node writes without a record while its description of the table has no stream. Enabling a stream waits until these
descriptions have expired, but a write can take effect later: its node may stall, and a proposal that only one replica
has can be decided at any time. A reader that has scanned the table since would never see that write. So the item gets a
record afterwards:

- before the reply, if the write has ended after its description expired;
- before the reply to a retry that finds its result in place, because its first attempt may have been such a write;
- in the background, if the outcome of the write is unknown.

No record is added if the item's latest one already leads to the present item: the first attempt, or another of these
paths, has written it. If the earlier item is unknown, the record has the present item as both images.

Rejected: checking the description in each write's commit, which would make every put a transaction on two keys.
"""

from __future__ import annotations

from typing import Final

from quorate.base.failure import Failure
from quorate.data.database import Database
from quorate.data.keys import Key
from quorate.data.session import Failed, Session
from quorate.data.tables import limits, streams
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.storage import ITEMS, load, transact
from quorate.data.tables.table import Table
from quorate.data.tables.values import Item
from quorate.dynamo.quorum.requests import PutRequest
from quorate.node.crdt.changes import IF_ABSENT

DOUBTS_MAX: Final = 10_000
"""Of one node. After so many unknown outcomes, only the retries of further writes add their records."""
_SEARCHES_MAX: Final = 4
"""Each covers the pages that were filled during the one before. The transaction reads the rest."""
_CANNOT_TELL: Final = Failure(
    "unknown", "an earlier attempt may be missing from the new stream, which a node of release 0.2.0 has written to"
)


def doubt(catalog: Catalog, table: Table, item: Item) -> None:
    """Remember a write with an unknown outcome for `settle_doubts`."""
    if len(catalog.doubts) < DOUBTS_MAX:
        catalog.doubts.append((table, table.key_attributes(item)))


async def settle_doubts(database: Database, catalog: Catalog) -> None:
    """Stops at the first temporary failure. That write is the last in the next round."""
    for _ in range(len(catalog.doubts)):
        session, (table, key) = Session(database), catalog.doubts.popleft()
        failure = await session.outcome(_settle(session, catalog, table, key))
        if failure is not None and failure.kind != "caller":
            catalog.doubts.append((table, key))
            return
        await session.pause()


async def _settle(session: Session, catalog: Catalog, table: Table, key: Item) -> None:
    if await _present(session, catalog, table) is not None:
        # This changes no item. As a repeat it takes a new ballot, so the write is then either done or impossible.
        await session.put(PutRequest(*table.key_of(key), delete=True, condition=IF_ABSENT, repeated=True))
        await record_if_missed(session, catalog, table, key)


async def record_if_missed(
    session: Session, catalog: Catalog, used: Table, item: Item, change: tuple[Item | None, Item | None] | None = None
) -> None:
    """Record an item that was written by the description `used`, if the table has got a stream since."""
    table = await _present(session, catalog, used)
    if table is not None and table.stream not in (None, used.stream):
        await _record(session, catalog, table, item, change)


async def _present(session: Session, catalog: Catalog, used: Table) -> Table | None:
    table = await catalog.find(session, used.name)
    return table if table is not None and table.id == used.id and not table.deleting else None


async def record_retry(session: Session, catalog: Catalog, table: Table, item: Item) -> None:
    """For a retry that finds its result in place. An item without even a tombstone has not been written."""
    tombstones_last = session.store.transactions().receipts_last_ms() >= limits.TOKEN_LIFETIME_MS
    if not tombstones_last or (await session.get(table.key_of(item))).context.clock:
        await _record(session, catalog, table, item, may_have_record=True)


async def _record(
    session: Session,
    catalog: Catalog,
    table: Table,
    item: Item,
    change: tuple[Item | None, Item | None] | None = None,
    may_have_record: bool = False,
) -> None:
    """Add a record of what an item holds now, unless there is one. `change`: the item before and after the write.

    If the write `may_have_record`, and the item's latest record does not show its result, the outcome is unknown.
    """
    key, head = table.key_of(item), streams.head_for(table, item)
    assert head is not None, "the table has a stream"
    # Full pages never change, so the transaction need not read them.
    earlier, searched = await _search(session, catalog, table, head, key)

    async def body(inside: Session) -> None:
        new = await load(inside, key, ITEMS)
        number, records = await streams.head_records(inside, head)
        filled = [one for page in range(searched, number) for one in await streams.page_records(inside, head, page)]
        latest = streams.latest_of(table, key, filled + records) or earlier
        if latest is not None and latest.leads_to(new):
            return
        if may_have_record and new is not None and latest is not None and latest.hides_result:
            raise Failed(_CANNOT_TELL)
        old = change[0] if change is not None and change[1] == new else new
        if old is None and new is None:
            old = table.key_attributes(item)
        await streams.append(inside, head, [streams.record_of(table, old, new, inside.now_ms(), expired=False)])

    await transact(session, [key, head], body)


async def _search(
    session: Session, catalog: Catalog, table: Table, head: Key, key: Key
) -> tuple[streams.Record | None, int]:
    """The item's latest record, and the first page that may have a later one."""
    latest, searched = None, 0
    for _ in range(_SEARCHES_MAX):
        found, number = await catalog.stream_search.latest(session, table, head, key, searched)
        latest, searched, filled = found or latest, number, number - searched
        if filled <= 1:
            break
    return latest, searched
