"""Background work on tables: deletes expired items, counts items, declares indexes, and finishes deletions.

One reachable member is responsible for each table. The node that has last changed a table's description also works on
it for a minute, because the responsible one may not have noticed the table yet. Two nodes do no harm: an expiry is a
conditional delete like any other, and so appears in the stream once.

Tables are read round-robin, one page at a time, so that a large one does not delay the expiry in a small one.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.base.failure import Failure
from quorate.data.database import Database
from quorate.data.fan_out import for_each
from quorate.data.session import Session
from quorate.data.tables import indexes, late_writes, limits, reads, writes
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.errors import TableError
from quorate.data.tables.expressions.evaluation import holds
from quorate.data.tables.expressions.syntax import Call, Constant, Path
from quorate.data.tables.table import CREATING_UNTIL, Index, Table
from quorate.data.tables.values import Item, item_size
from quorate.node.store import Store

_REST_FACTOR: Final = 9
"""After each step, the work pauses for this many times as long as the step took."""
_INTERVAL_MS: Final = 5_000
"""The time from the end of one pass over a table to the start of the next."""
_ABSENT_INTERVAL_MS: Final = 60_000
"""The same for a bucket that had no table."""
_COPY_MS: Final = 200
"""How long one step copies the streams of a table that is being deleted."""


class _Pass(NamedTuple):
    """A pass over the items of a table that is under way."""

    table: Table
    source: reads.Listing
    began_ms: int
    counts: dict[str, tuple[int, int]] | None
    """The totals so far, as in `Table.counts`. It is None if this pass does not count."""


class Upkeep:
    """One node's background work on tables."""

    def __init__(self, node: Store, database: Database, catalog: Catalog) -> None:
        self._node = node
        self._database = database
        self._catalog = catalog
        self._due_ms: dict[bytes, float] = {}
        """The monotonic time of the next step, for each bucket that this node works on."""
        self._helps_until_ms: dict[bytes, float] = {}
        """The buckets that this node works on because it has changed their descriptions."""
        self._passes: dict[bytes, _Pass] = {}

    async def round(self) -> None:
        """Work on the tables that are due, for a few seconds at most. The next round continues unfinished passes."""
        clock = self._database.clock
        await late_writes.resolve_in_doubt(self._database, self._catalog)
        self._catalog.stream_search.forget_if_idle(clock.monotonic_ms())
        ends_ms = clock.monotonic_ms() + _INTERVAL_MS
        while clock.monotonic_ms() < ends_ms and (due := self._due_buckets()):
            for bucket in due:
                session = Session(self._database)
                outcome = await session.outcome(self._step(session, bucket))
                wait_ms = _INTERVAL_MS if isinstance(outcome, Failure) else outcome
                self._due_ms[bucket] = clock.monotonic_ms() + wait_ms
                await session.pause()

    def _due_buckets(self) -> list[bytes]:
        node, now_ms, changed = self._node, self._database.clock.monotonic_ms(), self._catalog.changed
        self._helps_until_ms = {bucket: ends_ms for bucket, ends_ms in self._helps_until_ms.items() if ends_ms > now_ms}
        self._helps_until_ms |= dict.fromkeys(changed, now_ms + _ABSENT_INTERVAL_MS + _INTERVAL_MS)
        members = [member.number for member in node.ring().members if node.reachable(member.number)]
        self._due_ms = {
            bucket: 0 if bucket in changed else self._due_ms.get(bucket, 0)
            for bucket in (self._catalog.buckets() if members and node.serves else ())
            if bucket in self._helps_until_ms or members[xxh3_64_intdigest(bucket) % len(members)] == node.self_number()
        }
        self._passes = {bucket: one for bucket, one in self._passes.items() if bucket in self._due_ms}
        changed.clear()
        return [bucket for bucket, due_ms in self._due_ms.items() if due_ms <= now_ms]

    async def _step(self, session: Session, bucket: bytes) -> int:
        """Do a bounded amount of work on a table, and return the milliseconds until its next step."""
        running = self._passes.pop(bucket, None)
        if running is None:
            table = await self._catalog.read(session, bucket)
            await indexes.declare(self._node, bucket, None if table is None or table.deleting else table)
            if table is None or table.deleting:
                is_gone = table is None or await self._catalog.drop(session, bucket, _COPY_MS)
                return _ABSENT_INTERVAL_MS if is_gone else 0
            await self._activate_indexes(session, table)
            counts = session.now_ms() - (table.counted_ms or table.created_ms) >= limits.COUNT_INTERVAL_MS
            if not counts and not table.ttl_attribute:
                return _INTERVAL_MS
            running = _Pass(table, reads.scan(session, table), session.now_ms(), {} if counts else None)
        while await self._advance(session, running):
            if not running.source.holds_items:  # A pass that waits takes no memory for items.
                self._passes[bucket] = running
                return 0
        if running.counts is not None:
            await self._change(
                session, running.table, partial(replace, counts=running.counts, counted_ms=running.began_ms)
            )
        return _INTERVAL_MS

    async def _activate_indexes(self, session: Session, table: Table) -> None:
        """Record which added indexes are built, so that they stay active when a new node begins to build them."""
        creating = await indexes.being_created(session, self._node, table)
        built = [index for index in table.indexes if CREATING_UNTIL in index.settings and index.name not in creating]

        def activated(index: Index) -> Index:
            settings = {name: value for name, value in index.settings.items() if name != CREATING_UNTIL}
            return replace(index, settings=settings) if index in built else index

        if built:
            await self._change(session, table, lambda now: replace(now, indexes=tuple(map(activated, now.indexes))))

    async def _change(self, session: Session, table: Table, change: Callable[[Table], Table]) -> None:
        await self._catalog.change(session, table.name, lambda now: change(now) if now.id == table.id else now)

    async def _advance(self, session: Session, running: _Pass) -> bool:
        """Count and expire the next items of a pass. Returns False at its end, or if the table is being deleted."""
        clock, (table, source, _, counts) = self._database.clock, running
        began_ms = clock.monotonic_ms()
        items = await source.more(limits.LISTED_ITEMS_MAX)
        if items is None:
            return False
        if counts is not None:
            for item in items:
                for name, entry in [("", item), *[(index.name, table.entry(item, index)) for index in table.indexes]]:
                    number, size = counts.get(name, (0, 0))
                    counts[name] = (number + (entry is not None), size + item_size(entry))
        busy_ms = clock.monotonic_ms() - began_ms
        current = await self._catalog.find(session, table.name)  # Its TTL may have been disabled since the pass began.
        if current is None or current.id != table.id or current.deleting:
            return False
        if current.ttl_attribute:
            await self._expire(session, current, items)
        await session.pause(_REST_FACTOR * busy_ms)
        return True

    async def _expire(self, session: Session, table: Table, items: list[Item]) -> None:
        now_s = session.now_ms() // 1000
        bounds = [Constant({"N": str(bound)}) for bound in (now_s - limits.EXPIRED_MS_MAX // 1000, now_s - 1)]
        is_expired = Call("BETWEEN", (Path((table.ttl_attribute,)), *bounds))

        async def expire(item: Item) -> None:
            write = writes.Write(table, writes.EXPIRE, table.key_attributes(item), is_expired)
            with suppress(TableError):  # The item has changed since it was listed.
                await writes.write_one(session, self._catalog, write, needs_old=True)
                self._node.count("dynamodb_expired_items")

        await for_each(session, [item for item in items if holds(is_expired, item)], expire)
