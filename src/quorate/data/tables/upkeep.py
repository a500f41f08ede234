"""Background work on tables: deletes expired items, counts items, declares indexes, and finishes deletions.

One reachable member is responsible for each table. If two members both consider themselves responsible, no harm is
done: an expiry is a conditional delete like any other, and so appears in the stream once.

An index of the TTL attribute lists the expired items. A whole table is read only to count its items, or if that index
is missing. A pass over a table reads one page per step and then pauses. Other tables are processed during the pause, so
a large table does not delay the expiry in a small one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.base.failure import Failure
from quorate.base.limits import SCRUB_INTERVAL_MS
from quorate.data.database import Database
from quorate.data.fan_out import for_each
from quorate.data.session import Session
from quorate.data.tables import indexes, late_writes, limits, reads, writes
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.errors import TableError
from quorate.data.tables.expressions.evaluation import is_condition_met
from quorate.data.tables.expressions.syntax import Call, Constant, Path
from quorate.data.tables.table import CREATING_UNTIL_SETTING, Index, Table
from quorate.data.tables.values import Item, item_size
from quorate.interface.store import Store

_SCAN_PAUSE_FACTOR: Final = 9
"""Throttles table scans: the pause after a step is the step's duration, times this factor, times the number of scans in
progress."""
_FINAL_PAUSE_MS_MAX: Final = 500
"""The longest pause at the end of a table scan. It is capped because it delays the work on all other tables."""
_PASS_INTERVAL_MS: Final = 5_000
"""The time from the end of one pass over a table to the start of the next."""
_DELETED_TABLE_CHECK_MS_PER_BUCKET: Final = 50
"""Spaces out the checks of buckets whose table was deleted. The interval between two checks of such a bucket grows by
this much for each bucket that the node maintains."""
_DELETED_TABLE_CHECK_MS_MAX: Final = 60_000
_ARCHIVE_STEP_MS: Final = 200
"""How long one step copies the streams of a table that is being deleted."""


class _TablePass(NamedTuple):
    """An unfinished scan of a table's items."""

    table: Table
    source: reads.Listing | indexes.ListedItems
    began_ms: int
    counts: dict[str, tuple[int, int]] | None
    """The totals so far, as in `Table.counts`. It is None if this pass does not count."""


class TableUpkeep:
    """One node's background work on tables."""

    def __init__(self, node: Store, database: Database, catalog: Catalog) -> None:
        self._node = node
        self._database = database
        self._catalog = catalog
        self._due_ms: dict[bytes, float] = {}
        """The monotonic time of the next step, for each bucket that this node works on."""
        self._passes_by_bucket: dict[bytes, _TablePass] = {}
        self._failures: dict[bytes, str] = {}
        """Why the last step failed, by bucket. Replicas that are down are the usual cause, so this is not logged as
        an error.
        """

    def progress(self) -> str:
        if self._failures:
            return f"tables waiting: {len(self._failures):,} ({min(self._failures.values())})"
        return f"tables being scanned: {len(self._passes_by_bucket):,}"

    async def round(self) -> None:
        """Work on the tables that are due, for a few seconds at most. The next round continues unfinished passes."""
        clock = self._database.clock
        await late_writes.resolve_in_doubt(self._database, self._catalog)
        self._catalog.stream_search.forget_if_idle(clock.monotonic_ms())
        ends_ms = clock.monotonic_ms() + _PASS_INTERVAL_MS
        while clock.monotonic_ms() < ends_ms and ((due := self._due_buckets()) or self._passes_by_bucket):
            if not due:
                await Session(self._database).pause(max(1, min(ends_ms, *self._due_ms.values()) - clock.monotonic_ms()))
            for bucket in due:
                session = Session(self._database)
                outcome = await session.outcome(self._work_on_table(session, bucket))
                wait_ms = _PASS_INTERVAL_MS if isinstance(outcome, Failure) else outcome
                if isinstance(outcome, Failure):
                    self._failures[bucket] = outcome.message
                else:
                    self._failures.pop(bucket, None)
                self._due_ms[bucket] = clock.monotonic_ms() + wait_ms
                await session.pause()

    def _due_buckets(self) -> list[bytes]:
        """Return the buckets that this node is responsible for, and whose next step is due. It also forgets the buckets
        that are no longer its responsibility."""
        node, now_ms = self._node, self._database.clock.monotonic_ms()
        members = [member.number for member in node.ring().members if node.reachable(member.number)]
        buckets = self._catalog.buckets() if members and node.serves else []
        mine = [one for one in buckets if members[xxh3_64_intdigest(one) % len(members)] == node.self_number()]
        self._due_ms = {bucket: self._due_ms.get(bucket, 0) for bucket in mine}
        self._passes_by_bucket = {
            bucket: one for bucket, one in self._passes_by_bucket.items() if bucket in self._due_ms
        }
        self._failures = {bucket: why for bucket, why in self._failures.items() if bucket in self._due_ms}
        return [bucket for bucket, due_ms in self._due_ms.items() if due_ms <= now_ms]

    async def _work_on_table(self, session: Session, bucket: bytes) -> float:
        """Do a bounded amount of work on a table, and return the milliseconds until its next step."""
        running = self._passes_by_bucket.pop(bucket, None)
        if running is None:
            table = await self._catalog.read(session, bucket)
            await indexes.declare_indexes(self._node, bucket, None if table is None or table.deleting else table)
            if table is None or table.deleting:
                is_gone = table is None or await self._catalog.drop(session, bucket, _ARCHIVE_STEP_MS)
                absent_ms = min(_DELETED_TABLE_CHECK_MS_PER_BUCKET * len(self._due_ms), _DELETED_TABLE_CHECK_MS_MAX)
                return max(_PASS_INTERVAL_MS, absent_ms) if is_gone else 0
            await self._activate_indexes(session, table)
            counts = session.now_ms() - (table.counted_ms or table.created_ms) >= _count_interval_ms(table)
            if not counts and not table.ttl_attribute:
                return _PASS_INTERVAL_MS
            expired = (
                None if counts else indexes.expiring_items(session, self._node, table, *_expired_ttl_range(session))
            )
            running = _TablePass(table, expired or reads.scan(session, table), session.now_ms(), {} if counts else None)
        has_more, busy_ms = await self._advance_pass(session, running)
        if has_more:
            self._passes_by_bucket[bucket] = running
            return _SCAN_PAUSE_FACTOR * busy_ms * len(self._passes_by_bucket)
        await session.pause(min(_SCAN_PAUSE_FACTOR * busy_ms, _FINAL_PAUSE_MS_MAX))
        if running.counts is not None:
            counted = partial(replace, counts=running.counts, counted_ms=running.began_ms)
            await self._change_description(session, running.table, counted)
        return _PASS_INTERVAL_MS

    async def _activate_indexes(self, session: Session, table: Table) -> None:
        """Record in the table's description which new indexes are fully built. They then stay active even while a node
        that joins later builds its own copy."""
        creating = await indexes.indexes_being_created(session, self._node, table)
        built = [
            index for index in table.indexes if CREATING_UNTIL_SETTING in index.settings and index.name not in creating
        ]

        def activated(index: Index) -> Index:
            settings = {name: value for name, value in index.settings.items() if name != CREATING_UNTIL_SETTING}
            return replace(index, settings=settings) if index in built else index

        if built:
            await self._change_description(
                session, table, lambda now: replace(now, indexes=tuple(map(activated, now.indexes)))
            )

    async def _change_description(self, session: Session, table: Table, change: Callable[[Table], Table]) -> None:
        await self._catalog.change(session, table.name, lambda now: change(now) if now.id == table.id else now)

    async def _advance_pass(self, session: Session, running: _TablePass) -> tuple[bool, float]:
        """Count and expire about a page of items. Returns whether the pass continues, and the time spent reading."""
        clock, (table, source, _, counts) = self._database.clock, running
        busy_ms, read = 0.0, 0
        # Use up the listed items, so that none stay in memory between steps.
        while read < limits.LISTED_ITEMS_MAX or source.holds_items:
            began_ms = clock.monotonic_ms()
            items = await source.more(limits.LISTED_ITEMS_MAX)
            if counts is not None:
                _add_to_counts(counts, table, items or ())
            busy_ms += clock.monotonic_ms() - began_ms
            if items is None:
                return False, busy_ms
            if items:
                # Read the description again, because the table's TTL may have been disabled during the scan.
                current = await self._catalog.find(session, table.name)
                if current is None or current.id != table.id or current.deleting:
                    return False, busy_ms
                if current.ttl_attribute:
                    await self._expire(session, current, items)
            read += len(items)
        return True, busy_ms

    async def _expire(self, session: Session, table: Table, items: list[Item]) -> None:
        """Delete those of `items` whose TTL has passed."""
        bounds = [Constant({"N": str(bound)}) for bound in _expired_ttl_range(session)]
        is_expired = Call("BETWEEN", (Path((table.ttl_attribute,)), *bounds))

        async def expire(item: Item) -> None:
            write = writes.Write(table, writes.EXPIRE, table.key_attributes(item), is_expired)
            with suppress(TableError):  # Skip the item if it has changed since it was listed.
                await writes.write_one(session, self._catalog, write, needs_old=True)
                self._node.count("dynamodb_expired_items")

        await for_each(session, [item for item in items if is_condition_met(is_expired, item)], expire)


def _expired_ttl_range(session: Session) -> tuple[int, int]:
    """Return the range of TTL attribute values, in Unix seconds, for which an item counts as expired."""
    now_s = session.now_ms() // 1000
    return now_s - limits.TTL_AGE_MS_MAX // 1000, now_s - 1


def _count_interval_ms(table: Table) -> int:
    """Return the time between two counts of a table's items. A count reads every item, so large tables get fewer."""
    items, _ = table.counts.get("", (0, 0))
    return max(limits.COUNT_INTERVAL_MS, min(limits.COUNT_INTERVAL_MS * items // 1_000_000, SCRUB_INTERVAL_MS))


def _add_to_counts(counts: dict[str, tuple[int, int]], table: Table, items: Sequence[Item]) -> None:
    for item in items:
        for name, entry in [("", item), *[(index.name, table.entry(item, index)) for index in table.indexes]]:
            number, size = counts.get(name, (0, 0))
            counts[name] = (number + (entry is not None), size + item_size(entry))
