"""Background work on tables: deletes expired items, counts items, declares indexes, and finishes deletions.

One reachable member is responsible for each table, and several share its expiry (`expiry`). If two members do the same
work, no harm is done: an expiry is a conditional delete like any other, and so appears in the stream once.

A whole table is read only to count its items, or if its TTL attribute has no index. A pass over a table reads one page
per step and then pauses. Other tables are processed during the pause, so a large table does not delay a small one.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.base.failure import Failure
from quorate.base.limits import SCRUB_INTERVAL_MS
from quorate.data.database import Database
from quorate.data.run_command import outcome_of
from quorate.data.session import Session
from quorate.data.tables import expiry, indexes, late_writes, limits, reads
from quorate.data.tables.catalog import Catalog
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


class _Job(NamedTuple):
    """Recurring work of this node on one table."""

    bucket: bytes
    share: expiry.Share | None = None
    """The part of the table whose expired items to delete. None for the job that does all other work."""


class _TablePass(NamedTuple):
    """An unfinished scan of a table's items."""

    table: Table
    source: reads.Listing
    began_ms: int
    counts: dict[str, tuple[int, int]] | None
    """The totals so far, as in `Table.counts`. It is None if this pass does not count."""


class TableUpkeep:
    """One node's background work on tables."""

    def __init__(self, node: Store, database: Database, catalog: Catalog) -> None:
        self._node = node
        self._database = database
        self._catalog = catalog
        self._due_ms: dict[_Job, float] = {}
        """The monotonic time of the next step, for each job."""
        self._expiries: dict[_Job, expiry.Expiry] = {}
        self._assigned_for: tuple[int, list[int]] = (0, [])
        """The ring version and the reachable members from which the jobs were computed."""
        self._passes_by_bucket: dict[bytes, _TablePass] = {}
        self._failures: dict[_Job, str] = {}
        """Why the last step failed, by job. Replicas that are down are the usual cause, so this is not logged as
        an error.
        """

    def progress(self) -> str:
        if self._failures:
            return f"tables waiting: {len({job.bucket for job in self._failures}):,} ({min(self._failures.values())})"
        return f"tables being scanned: {len(self._passes_by_bucket):,}"

    async def round(self) -> None:
        """Work on the tables that are due, for a few seconds at most. The next round continues unfinished passes."""
        clock = self._database.clock
        await late_writes.resolve_in_doubt(self._database, self._catalog)
        self._catalog.stream_search.forget_if_idle(clock.monotonic_ms())
        ends_ms = clock.monotonic_ms() + _PASS_INTERVAL_MS
        while clock.monotonic_ms() < ends_ms and ((due := self._due_jobs()) or self._passes_by_bucket):
            if not due:
                await Session(self._database).pause(max(1, min(ends_ms, *self._due_ms.values()) - clock.monotonic_ms()))
            for job in due:
                session = Session(self._database)
                step = self._expiries[job].step(session) if job.share else self._work_on_table(session, job.bucket)
                outcome = await outcome_of(session, step)
                if isinstance(outcome, Failure):
                    self._failures[job] = outcome.message
                    wait_ms = self._expiries[job].back_off() if job.share else _PASS_INTERVAL_MS
                else:
                    self._failures.pop(job, None)
                    wait_ms = outcome
                self._due_ms[job] = clock.monotonic_ms() + wait_ms
                await session.pause()

    def _due_jobs(self) -> list[_Job]:
        node = self._node
        members = [member.number for member in node.ring().members if node.serves and node.reachable(member.number)]
        if self._assigned_for != (node.ring().version, members):
            self._assigned_for = (node.ring().version, members)
            self._assign_jobs(members)
        now_ms = self._database.clock.monotonic_ms()
        return [job for job, due_ms in self._due_ms.items() if due_ms <= now_ms]

    def _assign_jobs(self, members: list[int]) -> None:
        """Choose this node's jobs, and forget the state of all others."""
        own = self._node.self_number()
        buckets = self._catalog.buckets() if own in members else []
        ranks = {bucket: (members.index(own) - xxh3_64_intdigest(bucket)) % len(members) for bucket in buckets}
        expiries = {}
        for bucket, rank in ranks.items():
            if share := expiry.share_of(self._node, bucket, rank, len(members)):
                job = _Job(bucket, share)
                expiries[job] = self._expiries.get(job) or expiry.Expiry(self._catalog, bucket, share)
        self._expiries = expiries
        jobs = [*[_Job(bucket) for bucket, rank in ranks.items() if rank == 0], *expiries]
        self._due_ms = {job: self._due_ms.get(job, 0) for job in jobs}
        self._passes_by_bucket = {name: one for name, one in self._passes_by_bucket.items() if ranks.get(name) == 0}
        self._failures = {job: why for job, why in self._failures.items() if job in self._due_ms}

    async def _work_on_table(self, session: Session, bucket: bytes) -> float:
        """Do a bounded amount of work on a table, and return the milliseconds until its next step."""
        running = self._passes_by_bucket.pop(bucket, None)
        if running is None:
            table = await self._catalog.read(session, bucket)
            await self._catalog.declare_indexes(bucket, table)
            if table is None or table.deleting:
                is_gone = table is None or await self._catalog.drop(session, bucket, _ARCHIVE_STEP_MS)
                absent_ms = min(_DELETED_TABLE_CHECK_MS_PER_BUCKET * len(self._due_ms), _DELETED_TABLE_CHECK_MS_MAX)
                return max(_PASS_INTERVAL_MS, absent_ms) if is_gone else 0
            await self._activate_indexes(session, table)
            counts = session.now_ms() - (table.counted_ms or table.created_ms) >= _count_interval_ms(table)
            if not counts and (not table.ttl_attribute or indexes.ttl_index(self._node, table)):
                return _PASS_INTERVAL_MS
            running = _TablePass(table, reads.scan(session, table), session.now_ms(), {} if counts else None)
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
                    await expiry.delete_expired(session, self._catalog, current, items, {})
            read += len(items)
        return True, busy_ms


def _count_interval_ms(table: Table) -> int:
    """Return the time between two counts of a table's items. A count reads every item, so large tables get fewer."""
    items, _ = table.counts.get("", (0, 0))
    return max(limits.COUNT_INTERVAL_MS, min(limits.COUNT_INTERVAL_MS * items // 1_000_000, SCRUB_INTERVAL_MS))


def _add_to_counts(counts: dict[str, tuple[int, int]], table: Table, items: Sequence[Item]) -> None:
    for item in items:
        for name, entry in [("", item), *[(index.name, table.entry(item, index)) for index in table.indexes]]:
            number, size = counts.get(name, (0, 0))
            counts[name] = (number + (entry is not None), size + item_size(entry))
