"""A mark-and-sweep garbage collector for pages. It removes the pages that nothing needs, and verifies the rest.

For each key, it notes the roots of the stored trees in a set, the *guard*. It then waits for `PAGES_KEPT_MS`, so that
readers and messages with an older record can finish. Trees that are used during the wait are noted too. Then it marks
these trees, and removes all other pages, parents first. No other node is involved.

A key is collected once the bytes written to it reach half its size, so the cost per write does not grow with the
collection. A busy key with many small members waits longer. While records change, a slow scan of all keys with pages
finds the keys that were deleted or have moved. It also verifies each key once per `scrub_interval_ms`.

The page logs (`replica.pages.page_logs`) are collected in *rounds*. A round *seals* the current entries of every log,
which marks them for removal, and waits for `PAGES_KEPT_MS`. Then it stores the logged pages of all trees that were in
use at any time during the wait, and removes the sealed entries.
"""

import logging
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.keyspace import prefix_end
from quorate.base.limits import KIB, PAGES_KEPT_MS, SCAN_CHUNK_BYTES, SCAN_CHUNK_RECORDS
from quorate.base.ports import Space
from quorate.dynamo.store.hint import hint_key, unpack_hint
from quorate.dynamo.versions.record_types import Record
from quorate.net.waits import Wait, admission, pause
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.pages.transfer import PageTransfer
from quorate.node.upkeep.scrub_schedule import ScrubSchedule
from quorate.replica.pages.store import GarbageGuard
from quorate.storage.commit_queue import no_waiter
from quorate.storage.scans import ScanSlice
from quorate.values.pages.layout import paged_bytes, paged_rows, roots_in
from quorate.values.pages.page_log import LOG_KEY_PREFIX
from quorate.values.pages.page_set import ID_BYTES, LEAF, PAGE_KEY_PREFIX, children_in, id_of, page_key

log: Final = logging.getLogger(__name__)

_WRITTEN_BYTES_MIN: Final = 32 * KIB
_BUSY_ROWS_MIN: Final = 4_096
_BUSY_BYTES_PER_ROW: Final = 128
"""A key that is still being written, and has over `_BUSY_ROWS_MIN` rows, may accumulate this many extra bytes of
garbage per row before it is collected."""
_KEYS_AT_ONCE_MAX: Final = 1_024
_PAUSE_MS: Final = 1.0
_SCAN_PAUSE_FACTOR: Final = 6
"""The scan of all paged keys pauses this many times longer than other scans after it has waited for the disk, because
it runs continuously while records change.
"""
_PAGES_MARKED_AT_ONCE: Final = 16
_ATTEMPTS_MAX: Final = 6
_LOG_WAITS_MAX: Final = 100
_LOG_WAIT_MS: Final = 250
_LOG_WORK_MAX: Final = 32
"""How many keys, pages or entries of the logs are handled in one iteration of the event loop."""


class PageCollector(Component):
    """One node's garbage collector for pages. It is idle until the node stores a large collection."""

    def __init__(self, node: NodeContext, transfer: PageTransfer) -> None:
        super().__init__(node)
        self._page_store = node.storage.pages
        self._page_transfer = transfer
        self._has_started = False
        self._written_bytes_by_key: dict[bytes, int] = {}
        """The bytes that had been written to each key at the last check."""
        self._writes_at_rest: int | None = None
        """The store's count of writes (`CommitQueue.data_writes`) at the last check that found nothing to do. Checks
        are skipped until it changes.
        """
        self._schedule = ScrubSchedule(node, b"page scrub")
        self._walk_position, self._keys_walked, self._is_verifying = b"", 0, False
        self._writes_at_walk: int | None = None
        """The store's count of writes (`CommitQueue.data_writes`) when the last scan of all paged keys began, or None
        if another scan is needed anyway.
        """
        add, store = node.ports.tasks.add, self._page_store
        self._garbage_task = add(
            "page-garbage", self._collect_written_keys, progress=lambda: f"keys: {len(store.guards):,}"
        )
        self._walk_task = add(
            "page-check", self._walk_paged_keys, progress=lambda: f"keys checked: {self._keys_walked:,}"
        )
        self._log_task = add("page-logs", self._flush_page_logs, progress=lambda: f"keys: {len(store.logs.by_key):,}")
        self._log_work = 0
        self._awaited: dict[bytes, bool] = {}
        """The keys that `collect_all` waits for, and whether a collection of each has begun since."""
        self._page_store.on_written.append(self._start_tasks)

    def load(self) -> None:
        """Load the logs of page changes from disk, and start the collector if this node has pages. Raises
        `StorageError`."""
        self._page_store.logs.load(self._ports.engine)
        if self._page_store.logs.by_key or self._owner_from(PAGE_KEY_PREFIX) is not None:
            self._start_tasks()

    def _start_tasks(self) -> None:
        if not self._has_started:
            self._has_started = True
            self._garbage_task.wake(_PAUSE_MS)
            self._walk_task.wake(PAGES_KEPT_MS)
            self._log_task.wake(_PAUSE_MS)

    async def collect_all(self) -> bool:
        """Remove all pages and log entries that are unused now. Returns False if some may be left."""
        logs, began_ms = self._page_store.logs, self._ports.clock.monotonic_ms()
        number, position, is_complete = logs.number, PAGE_KEY_PREFIX, True
        for _ in range(_LOG_WAITS_MAX):
            if not any(logs.has_older(key, number) for key in logs.by_key):
                break
            await pause(self._ports, _LOG_WAIT_MS)
        else:
            return False
        try:
            while self._may_collect() and (key := self._owner_from(position)) is not None:
                self._awaited[key], position = False, prefix_end(page_key(key))
                is_complete &= await self._outlast_holds(key, began_ms)
                await pause(self._ports, _PAUSE_MS)
                if len(self._awaited) >= _KEYS_AT_ONCE_MAX:
                    is_complete &= await self._collect_awaited()
            return await self._collect_awaited() and is_complete and self._may_collect()
        except StorageError:
            return False
        finally:
            self._awaited.clear()

    async def _outlast_holds(self, key: bytes, since_ms: float) -> bool:
        """Wait until no earlier work protects an old tree of `key`, which takes at most `PAGES_STAGED_MS`. Returns
        False without waiting if the disk is full."""
        while held := self._page_store.holds.held_since(key, since_ms):
            await self._warm_roots(key)
            stored = self._storage.records.read(key, remember=False)
            if stored is not None and set(held) <= set(roots_in(stored[2])):
                break
            if self._read_only_mode.lacks_space:
                return False
            await pause(self._ports, _LOG_WAIT_MS)
        return True

    async def _collect_awaited(self) -> bool:
        """Collect the `_awaited` keys. Another task may be collecting a key, so that can take several attempts."""
        for _ in range(_ATTEMPTS_MAX):
            if self._awaited:
                await self._collect_garbage(list(self._awaited), admitted=True)
        left, self._awaited = self._awaited, {}
        return not left

    def _may_collect(self) -> bool:
        return not self._read_only_mode.broken

    async def _collect_written_keys(self) -> float | None:
        writes = self._storage.commits.data_writes
        if writes == self._writes_at_rest:
            return PAGES_KEPT_MS
        due, before, self._written_bytes_by_key = [], self._written_bytes_by_key, dict(self._page_store.written)
        for place, (key, written_bytes) in enumerate(self._written_bytes_by_key.items(), 1):
            if written_bytes >= _WRITTEN_BYTES_MIN and await self._is_due(key, written_bytes, before.get(key, 0)):
                due.append(key)
            if not place % SCAN_CHUNK_RECORDS:
                await pause(self._ports, _PAUSE_MS)
        if not due and before == self._written_bytes_by_key:
            self._writes_at_rest = writes
        await self._collect_garbage(due, admitted=False)
        return 0 if self._may_collect() else None

    async def _is_due(self, key: bytes, written_bytes: int, before_bytes: int) -> bool:
        """True if `key` has enough garbage to collect. `before_bytes` is `written_bytes` at the last check."""
        record = await self._record_of(key)
        rows = paged_rows(record) if written_bytes != before_bytes else 0
        return written_bytes >= paged_bytes(record) // 2 + (rows * _BUSY_BYTES_PER_ROW if rows > _BUSY_ROWS_MIN else 0)

    async def _walk_paged_keys(self) -> float | None:
        if not self._walk_position:
            self._is_verifying, writes = self._schedule.is_due(), self._storage.commits.data_writes
            if not self._is_verifying and writes == self._writes_at_walk:
                return PAGES_KEPT_MS
            self._walk_position, self._writes_at_walk = self._schedule.progress.position or PAGE_KEY_PREFIX, writes
        due: list[bytes] = []
        for _ in range(_KEYS_AT_ONCE_MAX):
            time = ScanSlice(self._ports.engine)
            try:
                key = self._owner_from(self._walk_position) if self._may_collect() else None
            except StorageError as error:
                self._walk_task.record_error(error)
                key = None
            if key is None:
                self._walk_position = b""
                break
            self._walk_position = prefix_end(page_key(key))
            self._keys_walked += 1
            rest_ms = _SCAN_PAUSE_FACTOR * time.rest_ms()
            if self._is_verifying or not paged_bytes(await self._record_of(key)):
                due.append(key)
            await pause(self._ports, 5 * _PAUSE_MS + rest_ms)
        await self._collect_garbage(due, admitted=True)
        if due:
            self._writes_at_walk = None  # Scan again later: a hint or a reader may have kept some pages alive.
        if self._is_verifying and self._walk_position:
            self._schedule.advance(self._walk_position)
        elif self._is_verifying:
            self._schedule.end_pass()
        return 0 if self._may_collect() else None

    def _owner_from(self, start: bytes) -> bytes | None:
        """Find the first page at or after the engine's key `start`, and return the storage key of its collection."""
        first = next(iter(self._ports.engine.scan(Space.DATA, start, LOG_KEY_PREFIX)), None)
        return None if first is None else first[0][len(page_key(b"")) : -ID_BYTES]

    async def _record_of(self, key: bytes) -> Record | None:
        await self._storage.cold_reads.records([key])
        try:
            return self._storage.records.previous(key).record if self._may_collect() else None
        except StorageError:
            return None

    async def _warm_roots(self, key: bytes) -> None:
        """Wait until `_held_roots` can run without reading the disk."""
        await self._storage.cold_reads.records([key])
        await self._storage.cold_reads.rows(
            Space.HINTS, [hint_key(one, key) for one in self._storage.hints.backlog_by_replica]
        )

    def _warm_page(self, key: bytes, page: bytes) -> Wait[bool]:
        return self._storage.cold_reads.warmed(lambda: self._page_store.cold_rows(key, page))

    def _held_roots(self, key: bytes) -> list[bytes]:
        """The roots of all trees that this node needs for `key`. Raises `StorageError`, also if the record is damaged.
        Its pages are then kept, because the repaired record will probably need them."""
        stored = self._storage.records.read(key, remember=False)
        roots = [] if stored is None else roots_in(stored[2])
        for replica in list(self._storage.hints.backlog_by_replica):
            hint = self._storage.commits.get_hint(hint_key(replica, key))
            if hint is not None:
                roots += roots_in(unpack_hint(hint_key(replica, key), hint).body)
        return [
            *roots,
            *self._storage.tails.roots(key),
            *self._page_store.holds.staged(key),
            *self._page_transfer.fetching.get(key, ()),
        ]

    async def _collect_garbage(self, keys: list[bytes], admitted: bool) -> None:
        """Remove the unused pages of `keys`. With `admitted`, obey the rate limit for background work."""
        guards, own = self._page_store.guards, {}
        for place, key in enumerate(keys, 1):
            await self._warm_roots(key)
            try:
                if key not in guards and self._may_collect():
                    self._page_store.begin_guard(key, self._held_roots(key))
                    self._page_store.written.pop(key, None)
                    own[key] = self._page_store.logs.number
                    if key in self._awaited:
                        self._awaited[key] = True
            except StorageError as error:
                log.debug("skipping garbage collection of the pages of %r for now: %s", key, error)
            if not place % SCAN_CHUNK_RECORDS:
                await pause(self._ports, _PAUSE_MS)
        await pause(self._ports, PAGES_KEPT_MS)
        waits = 0
        for key, number in own.items():
            # Wait for the key's older entries in the page log (`replica.pages.page_logs`) to be removed. They may be
            # patches to pages that this collection would delete.
            while self._page_store.logs.has_older(key, number) and waits < _LOG_WAITS_MAX:
                waits += 1
                await pause(self._ports, _LOG_WAIT_MS)
            try:
                is_ready = not self._page_store.logs.has_older(key, number)
                if is_ready and await self._collect_key(key, guards[key], admitted) and self._awaited.get(key):
                    del self._awaited[key]
            except (StorageError, msgspec.DecodeError) as error:
                log.debug("skipping garbage collection of the pages of %r for now: %s", key, error)
            del guards[key]

    async def _collect_key(self, key: bytes, guard: GarbageGuard, admitted: bool) -> bool:
        """Remove the unused pages of `key`. Returns False if it had to stop early."""
        marked: dict[bytes, bool] = {}
        """Maps the id of each page in use to whether the sweep has found that page in the store."""
        start: bytes | None = page_key(key)
        while start is not None:
            await (admission(self._ports, self._load.background, 1) if admitted else pause(self._ports, _PAUSE_MS))
            if not await self._mark_used_pages(key, guard, marked):
                return False
            time = ScanSlice(self._ports.engine)
            start = self._remove_unmarked_pages(key, guard, marked, start)
            if rest_ms := time.rest_ms():
                await pause(self._ports, rest_ms)
        lost = [page for page, found in marked.items() if not found and page not in guard.added]
        if lost:
            await self._restore_missing_pages(key, lost)
        return True

    async def _mark_used_pages(self, key: bytes, guard: GarbageGuard, marked: dict[bytes, bool]) -> bool:
        """Mark the pages of all trees in use, whose roots are in `guard`. Returns False if a page is missing, in which
        case nothing may be removed.
        """
        opened = 0
        while guard.roots and self._may_collect():
            page = guard.roots.popitem()[0]
            if page in marked:
                continue
            marked[page] = False
            if page[0] == LEAF:
                continue
            await self._warm_page(key, page)
            encoded = self._page_store.encoded(key, page)
            if encoded is None:
                await self._restore_missing_pages(key, [page])
                return False
            guard.roots.update(dict.fromkeys(children_in(encoded)))
            opened += 1
            if not opened % _PAGES_MARKED_AT_ONCE:
                await pause(self._ports, _PAUSE_MS)
        return self._may_collect()

    def _remove_unmarked_pages(
        self, key: bytes, guard: GarbageGuard, marked: dict[bytes, bool], start: bytes
    ) -> bytes | None:
        """Remove the unmarked pages in one chunk from `start`. Returns where to continue, or None at the end."""
        self._storage.commits.flush()
        if guard.roots:  # The flush has run callbacks that used another tree, which must be marked first.
            return start
        size_bytes, time = 0, ScanSlice(self._ports.engine)
        scan = self._ports.engine.bulk_scan(Space.DATA, start, prefix_end(page_key(key)))
        for count, (stored_key, encoded) in enumerate(scan, 1):
            page = stored_key[-ID_BYTES:]
            if page in marked and id_of(encoded) != page:
                self._page_store.discard_damaged(key, page)
            elif page in marked:
                marked[page] = True
            elif page not in guard.added:
                self._page_store.remove(key, page)
            size_bytes += len(encoded)
            if count >= 2 * SCAN_CHUNK_RECORDS or size_bytes >= SCAN_CHUNK_BYTES or time.ends_before_row():
                return stored_key + b"\0"
        return None

    async def _restore_missing_pages(self, key: bytes, lost: list[bytes]) -> None:
        """Fetch missing pages. If no replica has them, declare the local record damaged, so that repair replaces it."""
        before = self._storage.records.read(key, remember=False)
        if await Wait[bool](lambda resume: self._page_transfer.fetch(key, lost, 0, resume)) or not self._may_collect():
            return
        self._ports.count("records_not_repaired")
        log.error("pages of a stored collection are missing, and no other node has sent them (key %r)", key)
        unchanged = before is not None and before == self._storage.records.read(key, remember=False)
        if unchanged and self._page_transfer.reaches_other_replicas(key) and await self._has_missing_pages(key):
            self._storage.commits.put(key, b"\0", False, no_waiter, None)
            self._storage.records.on_damaged(key)

    async def _has_missing_pages(self, key: bytes) -> bool:
        """True if a page of this node's current record is missing, and not just a page of an older version."""
        before = self._storage.records.read(key, remember=False)
        waiting, count = [] if before is None else roots_in(before[2]), 0
        while waiting and self._may_collect():
            encoded = self._page_store.encoded(key, waiting.pop())
            if encoded is None:
                return before == self._storage.records.read(key, remember=False)
            waiting += children_in(encoded)
            count += 1
            if not count % SCAN_CHUNK_RECORDS:
                await pause(self._ports, _PAUSE_MS)
        return False

    # --- The page logs ---

    async def _flush_page_logs(self) -> float | None:
        if not self._may_collect():
            return None
        logs = self._page_store.logs
        logs.begin_round()
        keys = list(logs.by_key)
        for key in keys:
            await self._warm_roots(key)
            try:
                roots = self._held_roots(key) if self._may_collect() else []
            except StorageError:
                roots = list(logs.by_key[key].pages)  # The record cannot be read, so keep all its pages.
            logs.seal(key, roots)
            await self._yield_after_work(1)
        await pause(self._ports, PAGES_KEPT_MS)
        for key in keys:
            try:
                await self._flush_page_log(key)
            except StorageError as error:
                self._log_task.record_error(error)
        return 0 if self._may_collect() else None

    async def _flush_page_log(self, key: bytes) -> None:
        logs = self._page_store.logs
        own = logs.by_key[key]
        while self._may_collect() and logs.by_key.get(key) is own and logs.has_older(key, own.sealed):
            if own.needed:
                await self._warm_page(key, next(reversed(own.needed)))
            if own.needed:
                self._page_store.store_needed(key)
                await self._yield_after_work(1)
            else:
                self._page_store.remove_sealed(key, _LOG_WORK_MAX)
                await self._yield_after_work(_LOG_WORK_MAX // 2)

    async def _yield_after_work(self, work: int) -> None:
        self._log_work += work
        if self._log_work >= _LOG_WORK_MAX:
            self._log_work = 0
            await pause(self._ports, _PAUSE_MS)
