"""Background work on tables: deletes expired items, counts items, declares indexes, and finishes deletions.

Each table is the task of one reachable member. If two members take it on, no harm is done: an expiry is a conditional
delete like any other, and so appears in the stream once.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.data.database import Database
from quorate.data.fan_out import for_each
from quorate.data.session import Session
from quorate.data.tables import indexes, late_writes, limits, reads, writes
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.errors import TableError
from quorate.data.tables.expressions.evaluation import holds
from quorate.data.tables.expressions.syntax import Call, Constant, Path
from quorate.data.tables.table import Table
from quorate.data.tables.values import Item, item_size
from quorate.node.store import Store

_REST_FACTOR: Final = 9
"""After each step, the work rests so many times as long as the step took."""
_INTERVAL_MS: Final = 5_000
"""From the end of one look at a table to the next."""
_ABSENT_INTERVAL_MS: Final = 60_000


class Upkeep:
    def __init__(self, node: Store, database: Database, catalog: Catalog) -> None:
        self._node = node
        self._database = database
        self._catalog = catalog
        self._due_ms: dict[bytes, float] = {}
        """Bucket → when to look at it next."""

    async def round(self) -> None:
        """Look after each table that is due. A table that fails waits for the next round."""
        await late_writes.resolve_in_doubt(self._database, self._catalog)
        self._catalog.stream_search.forget_if_idle(self._database.clock.monotonic_ms())
        members = [member.number for member in self._node.ring().members if self._node.reachable(member.number)]
        buckets = self._catalog.buckets() if members and self._node.serves else []
        mine = [one for one in buckets if members[xxh3_64_intdigest(one) % len(members)] == self._node.self_number()]
        self._due_ms = {bucket: self._due_ms.get(bucket, 0) for bucket in mine}
        for bucket in mine:
            if self._due_ms.get(bucket, 0) <= self._database.clock.monotonic_ms():
                session = Session(self._database)
                is_absent = await session.outcome(self._look_after(session, bucket)) is False
                wait_ms = _ABSENT_INTERVAL_MS if is_absent else _INTERVAL_MS
                self._due_ms[bucket] = self._database.clock.monotonic_ms() + wait_ms
                await session.pause()

    async def _look_after(self, session: Session, bucket: bytes) -> bool:
        """False if the bucket has no table."""
        table = await self._catalog.read(session, bucket)
        await indexes.declare(self._node, bucket, None if table is None or table.deleting else table)
        if table is None:
            return False
        if table.deleting:
            await self._catalog.drop(session, bucket)
            return False
        now_ms = session.now_ms()
        counts_now = now_ms - (table.counted_ms or table.created_ms) >= limits.COUNT_INTERVAL_MS
        counts = await self._sweep(session, table, counts_now) if counts_now or table.ttl_attribute else {}
        if counts_now:
            await self._catalog.change(
                session,
                table.name,
                lambda now: replace(now, counts=counts, counted_ms=now_ms) if now.id == table.id else now,
            )
        return True

    async def _sweep(self, session: Session, table: Table, counting: bool) -> dict[str, tuple[int, int]]:
        clock, source = self._database.clock, reads.scan(session, table)
        counts: dict[str, tuple[int, int]] = {}
        while True:
            began_ms = clock.monotonic_ms()
            items = await source.more(limits.LISTED_ITEMS_MAX)
            if items is None:
                return counts
            for item in items if counting else ():
                for name, entry in [("", item), *[(index.name, table.entry(item, index)) for index in table.indexes]]:
                    number, size = counts.get(name, (0, 0))
                    counts[name] = (number + (entry is not None), size + item_size(entry))
            busy_ms = clock.monotonic_ms() - began_ms
            await self._expire(session, table, items)
            await session.pause(_REST_FACTOR * busy_ms)

    async def _expire(self, session: Session, swept: Table, items: list[Item]) -> None:
        table = await self._catalog.find(session, swept.name)  # Time to live may have been disabled since.
        if table is None or table.id != swept.id or not table.ttl_attribute:
            return
        now_s = session.now_ms() // 1000
        bounds = [Constant({"N": str(bound)}) for bound in (now_s - limits.EXPIRED_MS_MAX // 1000, now_s - 1)]
        is_expired = Call("BETWEEN", (Path((table.ttl_attribute,)), *bounds))

        async def expire(item: Item) -> None:
            write = writes.Write(table, writes.EXPIRE, table.key_attributes(item), is_expired)
            with suppress(TableError):  # The item has changed since it was listed.
                await writes.write_one(session, self._catalog, write, needs_old=True)
                self._node.count("dynamodb_expired_items")

        await for_each(session, [item for item in items if holds(is_expired, item)], expire)
