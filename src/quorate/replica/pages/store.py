"""Stores the pages of this node's large collections, separately for each storage key.

The latest pages of a busy key are only in its log (`page_logs`), but count as stored. A *holder* is a number under
which unfinished work, such as a merge in many steps, protects its trees from garbage collection. Invariants:
- If a page is stored, so are all pages below it. Children are written first, and parents are removed first.
- A record or hint is stored only if the root pages of its trees are, which implies that all its pages are.
- `node.upkeep.page_collector` removes a page only if nothing has used it for `PAGES_KEPT_MS`.
"""

from __future__ import annotations

import logging
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import (
    PAGE_CACHE_BYTES,
    PAGE_ENTRIES_WAITING_MAX,
    PAGE_ENTRY_BYTES_MAX,
    PAGE_FETCHES_MAX,
    PAGED_KEYS_NOTED_MAX,
    PAGES_PUSHED_BYTES_MAX,
    PAGES_PUSHED_MAX,
    PAGES_STAGED_MS,
)
from quorate.base.ports import Clock, Row, Space
from quorate.base.steps import Wait
from quorate.dynamo.versions.record import Record, decode_record
from quorate.net.messages import PeerMessage
from quorate.replica.pages.messages import PagesPush
from quorate.replica.pages.page_logs import PageLogs
from quorate.storage.cold_reads import ColdReads
from quorate.storage.commit_queue import CommitQueue
from quorate.values.collections.merge import SHORT_MERGE_STEPS, Merge, merge_in_steps, synced
from quorate.values.pages.layout import is_paged, may_be_paged, roots_of
from quorate.values.pages.missing import LongMerge, PagesMissing
from quorate.values.pages.page_log import ENTRY_PAGES_MAX, encode_entry, page_ids_in, pages_in
from quorate.values.pages.page_set import (
    LEAF,
    NewPage,
    PageSet,
    Rows,
    Selections,
    children_in,
    id_of,
    page_key,
    rows_in,
)
from quorate.values.pages.selections import LongSelection
from quorate.values.versions.algebra import sync

log: Final = logging.getLogger(__name__)

_CACHED_PAGE_BYTES: Final = 300
"""The memory that Python needs for a cache entry, in addition to the page."""
_ROWS_PER_CACHE_CALLBACK: Final = 8_192
_URGENT_WRITTEN_BYTES: Final = 1 << 62
"""A byte count larger than any real one. Storing it in `PageStore.written` makes the garbage collector check a key's
pages soon."""
_FETCH_WAITS_MAX: Final = 4
"""How many times `PageStore.fetched` waits for a record's missing pages before it gives up."""
_WARMED_PAGES_MAX: Final = 1_024
_MERGE_HOLDER: Final = -1
_LAST_MERGE_HOLDER: Final = -2
"""The numbers under which merges protect their pages from garbage collection (`PageStore.hold`): `_MERGE_HOLDER` for a
running merge, and `_LAST_MERGE_HOLDER` for the last finished one."""
SELECTION_HOLDER: Final = -3
_LAST_SELECTION_HOLDER: Final = -4
"""The numbers under which filtered copies of a collection (`values.pages.selections`) protect their pages from garbage
collection: `SELECTION_HOLDER` while one is being built, and `_LAST_SELECTION_HOLDER` afterwards."""
CONFLICT_SCAN_HOLDER: Final = -5
"""The scans that answer conflicting puts protect their pages from garbage collection under this number, and under the
next lower ones (`conflicts`)."""


class GarbageGuard:
    """The pages of one key that have been used since its garbage collection began, and must survive it."""

    def __init__(self, roots: Iterable[bytes]) -> None:
        self.roots = dict.fromkeys(roots)
        """The root pages of the trees that garbage collection must keep entirely."""
        self.added: set[bytes] = set()
        """The pages written since the garbage collection began. Their children are in this set too, or in the trees of
        `roots`."""


def _do_nothing(*arguments: object) -> None:
    pass


class PageStore:
    """Reads, caches and writes pages, and protects them from garbage collection. Methods raise `StorageError`."""

    def __init__(self, commits: CommitQueue, cold_reads: ColdReads, clock: Clock, count: Callable[[str], None]) -> None:
        self._cold_reads = cold_reads
        self._commits = commits
        self._clock = clock
        self._count_event = count
        self._cache: OrderedDict[bytes, tuple[bytes, Rows | None]] = OrderedDict()
        """Maps a page id to the page's bytes and, if decoded, its rows. A cached page is not necessarily on disk."""
        self._cached_bytes = 0
        self._find_cached: Callable[[bytes], bytes | None] = self.cached
        self.logs = PageLogs(commits)
        self._on_page_read: Callable[[bytes, bytes], None] = self.logs.use
        self._early_pushes: deque[PagesPush] = deque(maxlen=PAGE_ENTRIES_WAITING_MAX)
        """Pages pushed by peers that arrived before the trees they build on. `retry_early_pushes` retries them."""
        self.may_log: Callable[[bytes], bool] = lambda key: False
        """Returns True if a key's pages may be logged. `PageTransfer` sets this and the other network callbacks."""
        self._last_roots: dict[bytes, list[bytes]] = {}
        """For each storage key, the root pages of its last record. They are known to be stored, which saves the next
        write a disk read."""
        self._newly_cached_rows = 0
        self.on_rows_cached: Callable[[], None] = _do_nothing
        """Called whenever the cache has gained another `_ROWS_PER_CACHE_CALLBACK` decoded rows."""
        self.guards: dict[bytes, GarbageGuard] = {}
        self.written: dict[bytes, int] = {}
        """For each storage key, the bytes of pages written since its last garbage collection."""
        self.on_written: Callable[[], None] = _do_nothing
        self.fetch: Callable[[bytes, Sequence[bytes], int, Callable[[bool], None]], None] = _do_nothing
        self._staged_trees: dict[bytes, tuple[dict[bytes, None], float]] = {}
        """For each storage key, the trees that no record refers to yet, and until when they are kept."""
        self.defer: Callable[[int, PeerMessage, float, PagesMissing], None] = _do_nothing
        """Called with (sender, message, age in ms, error). Fetches the missing pages, and redelivers the message."""
        self.supply: Callable[[PagesMissing, int, Callable[[bool], None]], None] = _do_nothing
        self.select: Callable[[LongSelection, Callable[[Failure | None], None]], None] = _do_nothing
        self.own_record: Callable[[bytes], Record | None] = lambda key: None
        """Returns this node's record of a storage key, into which peers' records are merged."""
        self._held_trees: dict[bytes, dict[int, tuple[list[bytes], float]]] = {}
        """For each storage key and holder (unfinished work), the trees that it protects, and when that protection
        ends."""
        self._last_merges: dict[bytes, Merge] = {}
        """For each storage key, the last merge that ran in steps. The next merge builds on its result."""
        self._keys_being_merged: set[bytes] = set()
        self._selections: dict[bytes, Selections] = {}
        """For each storage key, the latest filtered copies of its collection (`values.pages.selections`)."""

    def of(self, key: bytes, may_wait: bool = False) -> PageSet:
        """Return the pages of a key. With `may_wait`, uncached pages may raise `PagesMissing`, which the caller must
        first pass to `ColdPages.warms`.
        """
        pages = PageSet(key, partial(self._decoded_rows, key), self._find_cached, self._on_page_read)
        if may_wait and self._cold_reads.is_on:
            pages.is_cold = partial(self._is_cold, key)
        return pages

    def _is_cold(self, key: bytes, page: bytes) -> bool:
        return page not in self._cache and bool(self.cold_rows(key, page))

    def cold_rows(self, key: bytes, page: bytes) -> list[Row]:
        """Return the uncached rows that `encoded` would read: the page itself or, for a logged page, the stored page
        that its patches apply to."""
        own = self.logs.by_key.get(key)
        ids: list[bytes] = []
        if own is None or page not in own.pages:
            ids.append(page)
        elif page not in self._cache:
            own.built(page, ids.append, self._find_cached)
        return self._cold_reads.cold([(Space.DATA, page_key(key, one)) for one in ids])

    def encoded(self, key: bytes, page: bytes) -> bytes | None:
        """The bytes of a stored or logged page, verified against its id. None if it is absent or damaged."""
        own = self.logs.by_key.get(key)
        if own is None or page not in own.pages:
            return self._read_from_engine(key, page)
        encoded = self.cached(page) or own.built(page, partial(self._read_from_engine, key), self._find_cached)
        encoded = encoded or self._read_from_engine(key, page)
        if encoded is None:
            del own.pages[page]
            self.discard_damaged(key, page)
        return encoded

    def _read_from_engine(self, key: bytes, page: bytes) -> bytes | None:
        stored = self._commits.get(page_key(key, page))
        if stored is not None and id_of(stored) != page:
            self.discard_damaged(key, page)
            return None
        return stored

    def discard_damaged(self, key: bytes, page: bytes) -> None:
        self._count_event("records_damaged")
        log.error(
            "a page of a stored collection is damaged, and will be repaired if another replica has it (key %r)", key
        )
        self.remove(key, page)
        self._fetch_missing_pages(key, [page])

    def restore(self, error: StorageError) -> None:
        """If a write has failed with `error` because pages are missing, fetch them from peers, and schedule a check of
        the key's other pages."""
        if isinstance(error, PagesMissing):
            self._fetch_missing_pages(error.pages.key, error.ids)

    def _fetch_missing_pages(self, key: bytes, ids: Sequence[bytes]) -> None:
        self.written[key] = _URGENT_WRITTEN_BYTES
        self.on_written()
        self.fetch(key, ids, 0, _do_nothing)

    def _decoded_rows(self, key: bytes, page: bytes) -> Rows | None:
        encoded, rows = self._cache.get(page) or (self.encoded(key, page), None)
        if rows is not None:
            self._cache.move_to_end(page)
        elif encoded is not None:
            try:
                rows = rows_in(encoded)
            except msgspec.DecodeError:
                self._count_event("records_unreadable")
                return None
            self.remember(page, encoded, rows)
        return rows

    def cached(self, page: bytes) -> bytes | None:
        """The encoded page if it is in the cache, and otherwise None."""
        found = self._cache.get(page)
        return None if found is None else found[0]

    def _forget(self, page: bytes) -> None:
        """Drop `page` from the cache."""
        found = self._cache.pop(page, None)
        if found is not None:
            self._cached_bytes -= len(found[0]) + _CACHED_PAGE_BYTES

    def remember(self, page: bytes, encoded: bytes, rows: Rows | None = None) -> None:
        """Add a page to the cache, with its decoded `rows` if they are known."""
        self._add_to_cache(page, encoded, rows, 0 if rows is None else len(rows))

    def _add_to_cache(self, page: bytes, encoded: bytes, rows: Rows | None, new_rows: int) -> None:
        if len(encoded) > PAGE_CACHE_BYTES >> 3:
            return
        if self._cache.pop(page, None) is None:
            self._cached_bytes += len(encoded) + _CACHED_PAGE_BYTES
        self._cache[page] = (encoded, rows)
        while self._cached_bytes > PAGE_CACHE_BYTES:
            self._cached_bytes -= len(self._cache.popitem(last=False)[1][0]) + _CACHED_PAGE_BYTES
        self._newly_cached_rows += new_rows
        if self._newly_cached_rows > _ROWS_PER_CACHE_CALLBACK:
            self._newly_cached_rows = 0
            self.on_rows_cached()

    def keeps(self, key: bytes, root: bytes) -> bool:
        """True if the tree `root` is stored. It is then kept for at least `PAGES_KEPT_MS`."""
        if not self.logs.has(key, root) and self._commits.get(page_key(key, root)) is None:
            self._note_absent(key, root)
            return False
        self._guard_tree(key, root)
        return True

    def _guard_tree(self, key: bytes, root: bytes) -> None:
        self.logs.use(key, root)
        guard = self.guards.get(key)
        if guard is not None and root not in guard.added:
            guard.roots[root] = None
            self.logs.need(key, [root])

    def begin_guard(self, key: bytes, roots: list[bytes]) -> None:
        """Protect the trees `roots` from a garbage collection that begins now. Their logged pages become `needed`."""
        self.guards[key] = GarbageGuard(roots)
        self.logs.need(key, roots)

    def _missing_roots(self, key: bytes, roots: Iterable[bytes]) -> list[bytes]:
        """Return the `roots` that are not stored. Like `keeps`, protect the others from garbage collection, but usually
        without a disk read."""
        missing, known = [], self._last_roots.get(key)
        for root in roots:
            if known is not None and root in known:
                self._guard_tree(key, root)
            elif not self.keeps(key, root):
                missing.append(root)
        return missing

    def _note_stored(self, key: bytes, roots: list[bytes]) -> None:
        # Keep only the last two roots. They belong to the trees of the collection's members, which a record lists last.
        self._last_roots[key] = roots[-2:]
        if len(self._last_roots) > PAGED_KEYS_NOTED_MAX:
            self._last_roots.clear()

    def _note_absent(self, key: bytes, page: bytes) -> None:
        if page in self._last_roots.get(key, ()):
            del self._last_roots[key]

    def _require_roots(self, key: bytes, roots: Iterable[bytes]) -> None:
        missing = self._missing_roots(key, roots)
        if missing:
            raise PagesMissing(self.of(key), missing)

    def require(self, key: bytes, record: Record) -> None:
        """Raise `PagesMissing` unless all trees of `record` are stored."""
        roots = roots_of(record.elements)
        self._require_roots(key, roots)
        if roots:
            self._note_stored(key, roots)

    def missing_pages_error(self, key: bytes, body: bytes) -> PagesMissing | None:
        """Return why the encoded record `body` cannot be merged now: its pages are missing, or the merge would take too
        long. Returns None if it can be merged."""
        if not may_be_paged(body):
            return None
        try:
            record = decode_record(body)
            self.require(key, record)
            self.require_short_merge(key, record)
        except PagesMissing as missing:
            return missing
        except msgspec.DecodeError:
            pass  # The code that uses the record will report this.
        return None

    def require_short_merge(self, key: bytes, record: Record) -> None:
        """Raise `LongMerge` if merging `record` into the local record would block the event loop."""
        own = self.own_record(key)
        if own is None or own == record:
            return
        if (
            key in self._keys_being_merged
            or self.cold_rows_for_merge(key, own, record)
            or self._is_long_merge(key, own, record)
        ):
            raise LongMerge(self.of(key), roots_of(record.elements), record)

    def cold_rows_for_merge(self, key: bytes, own: Record | None, record: Record) -> list[Row]:
        """Return the uncached rows that the first steps of merging `own` and `record` would have to wait for."""
        try:
            if self._cold_reads.is_on and own is not None and (is_paged(own) or is_paged(record)):
                list(
                    islice(
                        merge_in_steps(self.of(key, True), own, record, self._last_merge(key)), SHORT_MERGE_STEPS + 1
                    )
                )
        except PagesMissing as missing:
            return [row for page in missing.ids for row in self.cold_rows(key, page)]
        except StorageError:
            return []  # The merge itself reports the failure.
        return []

    def _is_long_merge(self, key: bytes, own: Record, record: Record) -> bool:
        if not is_paged(own) and not is_paged(record):
            return False
        try:
            steps = merge_in_steps(self.of(key), own, record, self._last_merge(key))
            return next(islice(steps, SHORT_MERGE_STEPS, None), None) is not None
        except PagesMissing:
            return False  # Missing pages are handled later, when the merge itself runs.

    async def prepare_merge(self, key: bytes, record: Record, pause: Callable[[], Wait[None]]) -> bool:
        """Merge `record` with the local record in short steps, and cache the result for `synced`. Returns False if that
        fails."""
        self._keys_being_merged.add(key)
        try:
            await self._warm_differences(key, self.own_record(key), record)
            await self._cold_reads.warmed(partial(self.cold_rows_for_merge, key, self.own_record(key), record))
            own = self.own_record(key)
            if own is not None and self._is_long_merge(key, own, record):
                self._last_merges[key] = await self._merge_in_steps(key, own, record, pause)
        except StorageError as error:
            self._keys_being_merged.discard(key)
            self.restore(error)
            return False
        self._keys_being_merged.discard(key)
        if len(self._last_merges) > PAGE_FETCHES_MAX:
            del self._last_merges[next(iter(self._last_merges))]
        return True

    async def _warm_differences(self, key: bytes, own: Record | None, record: Record) -> None:
        """Prefetch the pages that only one of the two records has, at most `_WARMED_PAGES_MAX` for each tree level."""
        if own is None or not self._cold_reads.is_on:
            return
        differing = set(roots_of(own.elements)) ^ set(roots_of(record.elements))
        while differing:
            highest = min(differing)[0]
            level = sorted([page for page in differing if page[0] == highest])
            differing.difference_update(level)
            del level[_WARMED_PAGES_MAX:]
            await self._cold_reads.rows(Space.DATA, [page_key(key, page) for page in level])
            for parent in level if highest != LEAF else []:
                differing ^= {row[1] for row in self._decoded_rows(key, parent) or []}

    async def _merge_in_steps(self, key: bytes, own: Record, record: Record, pause: Callable[[], Wait[None]]) -> Merge:
        pages = self.of(key)
        steps = merge_in_steps(pages, own, record, self._last_merge(key))
        try:
            while True:
                self.save(pages, _MERGE_HOLDER, next(steps))
                await pause()
        except StopIteration as end:
            merge: Merge = end.value
        self.save(pages, _LAST_MERGE_HOLDER, merge.roots)
        self.hold(key, _MERGE_HOLDER, [])
        return merge

    def _last_merge(self, key: bytes) -> Merge | None:
        """The key's last merge that ran in steps. None if its trees are no longer protected from garbage collection."""
        if key in self._last_merges and _LAST_MERGE_HOLDER not in self._holders_of(key):
            del self._last_merges[key]
        return self._last_merges.get(key)

    def selections(self, key: bytes) -> Selections:
        """A copy of the key's cached selections (`values.pages.selections`). Empty if their pages may have been
        collected."""
        return dict(self._selections.get(key, {})) if _LAST_SELECTION_HOLDER in self._holders_of(key) else {}

    def keep_selections(self, key: bytes, selections: Selections, roots: list[bytes]) -> None:
        """Cache the key's `selections`, and protect their trees `roots` from garbage collection."""
        self._selections.pop(key, None)
        self._selections[key] = selections
        self.hold(key, _LAST_SELECTION_HOLDER, roots)
        if len(self._selections) > PAGE_FETCHES_MAX:
            del self._selections[next(iter(self._selections))]

    def defers(self, member: int, message: PeerMessage, age_ms: float, key: bytes, body: bytes) -> bool:
        """True if the record `body` cannot be merged yet. `message` is then redelivered once it can, or is dropped."""
        try:
            missing = self.missing_pages_error(key, body)
        except StorageError:
            return True  # Drop the message.
        if missing is not None:
            self.defer(member, message, age_ms, missing)
        return missing is not None

    def fetched(self, member: int, key: bytes, body: bytes) -> Wait[bool]:
        """Wait until a record from `member` can be merged. The result is False if its pages could not be fetched."""

        def start(resume: Callable[[bool], None], waits: int = 0) -> None:
            try:
                missing = self.missing_pages_error(key, body)
            except StorageError:
                resume(False)
                return
            if missing is None or waits == _FETCH_WAITS_MAX:
                resume(missing is None or isinstance(missing, LongMerge))
            else:
                self.supply(missing, member, lambda done: start(resume, waits + 1) if done else resume(False))

        return Wait(start)

    def save(self, pages: PageSet, holder: int, roots: list[bytes]) -> int:
        """Store the pages that unfinished work has created so far, and protect its trees `roots` from garbage
        collection. Returns the size of the new pages."""
        sources, ids, new = self._new_pages(pages, roots)
        made = [one.encoded for one in new]
        self.put_all(pages.key, ids, made, sources)
        pages.made, pages.sources = {}, {}
        self.hold(pages.key, holder, roots)
        return sum(map(len, made))

    def hold(self, key: bytes, holder: int, roots: list[bytes]) -> None:
        """Protect the trees `roots` from garbage collection for `PAGES_STAGED_MS`. `holder` identifies the work that
        needs them, and any trees that it protected before are released."""
        holders = self._holders_of(key)
        holders[holder] = (roots, self._clock.monotonic_ms() + PAGES_STAGED_MS)
        self._held_trees.pop(key, None)
        self._held_trees[key] = holders
        if len(self._held_trees) > PAGED_KEYS_NOTED_MAX:
            del self._held_trees[next(iter(self._held_trees))]

    def _holders_of(self, key: bytes) -> dict[int, tuple[list[bytes], float]]:
        now_ms = self._clock.monotonic_ms()
        return {holder: held for holder, held in self._held_trees.get(key, {}).items() if now_ms <= held[1]}

    def stage(self, key: bytes, roots: Iterable[bytes], instead_of: Iterable[bytes]) -> None:
        """Protect trees that no record refers to yet for `PAGES_STAGED_MS`, and release the trees `instead_of`."""
        staged = self._staged_trees.pop(key, ({}, 0.0))[0]
        for root in instead_of:
            staged.pop(root, None)
        staged.update(dict.fromkeys(roots))
        self._staged_trees[key] = (staged, self._clock.monotonic_ms() + PAGES_STAGED_MS)
        if len(self._staged_trees) > PAGED_KEYS_NOTED_MAX:
            del self._staged_trees[next(iter(self._staged_trees))]

    def staged(self, key: bytes) -> list[bytes]:
        """The roots of the key's trees that are protected from garbage collection by `stage` or `hold`."""
        if key in self._staged_trees and self._staged_trees[key][1] < self._clock.monotonic_ms():
            del self._staged_trees[key]
        held = [root for roots, _ in self._holders_of(key).values() for root in roots]
        return [*self._staged_trees[key][0], *held] if key in self._staged_trees else held

    def store_restored_page(self, key: bytes, encoded: bytes) -> None:
        """Store a page from a backup, whose children must be stored. Raises `PagesMissing`, `msgspec.DecodeError`."""
        children, page = children_in(encoded), id_of(encoded)
        self._require_roots(key, children)
        self.put_all(key, [page], [encoded], children)
        self.stage(key, [page], children)

    def commit(self, pages: PageSet, record: Record) -> PagesPush | None:
        """Queue the new pages of `record` for writing. Returns a message that sends them to the other replicas ahead of
        the record, or None if there are no new pages or too many."""
        key, own = pages.key, roots_of(record.elements)
        roots = own + pages.shown
        if not roots:
            return None
        sources, ids, new = self._new_pages(pages, roots)
        self._note_stored(key, own)
        entry = self._log_entry_for(key, ids, new) if len(sources) <= PAGES_PUSHED_MAX else b""
        if entry:
            self._append_to_log(key, entry, ids)
            return PagesPush(key, sources, [], entry)
        made = [one.encoded for one in new]
        self.put_all(key, ids, made, sources)
        fits = max(len(made), len(sources)) <= PAGES_PUSHED_MAX and sum(map(len, made)) <= PAGES_PUSHED_BYTES_MAX
        return PagesPush(key, sources, made) if made and fits else None

    def _new_pages(self, pages: PageSet, roots: list[bytes]) -> tuple[list[bytes], list[bytes], list[NewPage]]:
        """Return (roots of the stored trees that `roots` build on, ids of the new pages, the new pages)."""
        sources = list(pages.sources)
        for root in roots:
            if root not in pages.made and root not in sources:
                sources.append(root)
        self._require_roots(pages.key, sources)
        while pages.replaced:  # Evict replaced pages, or they would push pages in use out of the cache.
            self._forget(pages.replaced.pop())
        ids, new = pages.new_pages_under(roots), []
        for page in ids:
            made = pages.made[page]
            self._add_to_cache(page, made.encoded, made.rows, len(made.edits) or len(made.rows))
            new.append(made)
        return sources, ids, new

    def _log_entry_for(self, key: bytes, ids: list[bytes], new: list[NewPage]) -> bytes:
        """A log entry for the new pages, or b"" if they should be stored directly."""
        if not 0 < len(ids) <= ENTRY_PAGES_MAX or not self.may_log(key):
            return b""
        size_bytes, has_patch = 0, False
        for made in new:
            size_bytes += len(made.encoded)
            has_patch = has_patch or bool(made.base)
        if size_bytes > PAGES_PUSHED_BYTES_MAX or not (has_patch or key in self.logs.by_key):
            return b""
        entry = encode_entry(ids, new) if self.logs.should_log_write(key) else b""
        return entry if len(entry) <= PAGE_ENTRY_BYTES_MAX else b""

    def _append_to_log(self, key: bytes, entry: bytes, ids: list[bytes]) -> None:
        self.logs.append(key, entry, ids)
        self._note_added(key, ids)
        self._note_written(key, 0)

    def store_pushed(self, push: PagesPush) -> None:
        """Store the pages that a peer has pushed. If this node lacks the trees that they build on, only cache them."""
        key, sources, entry = push.key, push.sources, push.entry
        if self._missing_roots(key, sources):
            for encoded in push.pages:
                self.remember(id_of(encoded), encoded)
            if entry:
                self._early_pushes.append(push)
        elif not entry:
            self.put_all(key, [id_of(encoded) for encoded in push.pages], push.pages, sources)
        elif self.logs.has_room() and self.may_log(key):
            self._append_to_log(key, entry, page_ids_in(entry))
        else:
            built = pages_in(entry, partial(self.encoded, key))
            if len(built) == entry[0]:
                self.put_all(key, list(built), list(built.values()), sources)

    def retry_early_pushes(self, key: bytes) -> None:
        """Retry the key's pushed pages that arrived before the trees they build on. Call it after fetching pages, or
        this node might never catch up with a busy key."""
        for _ in range(len(self._early_pushes)):
            push = self._early_pushes.popleft()
            if push.key == key:
                self.store_pushed(push)
            else:
                self._early_pushes.append(push)

    def put_all(self, key: bytes, ids: list[bytes], pages: list[bytes], below: list[bytes]) -> None:
        """Store `pages`, children first. Children that are not among them must be in the already stored trees
        `below`."""
        if not ids:
            return
        prefix, size_bytes = page_key(key), 0
        for place, encoded in enumerate(pages):
            self._commits.queue(prefix + ids[place], encoded)
            size_bytes += len(encoded)
        self.logs.need(key, below)
        self._note_added(key, ids)
        self._note_written(key, size_bytes)

    def _note_added(self, key: bytes, ids: list[bytes]) -> None:
        guard = self.guards.get(key)
        if guard is not None:
            guard.added.update(ids)

    def _note_written(self, key: bytes, size_bytes: int) -> None:
        written = self.written.get(key)
        self.written[key] = size_bytes if written is None else written + size_bytes
        if written is not None:
            return
        if len(self.written) > PAGED_KEYS_NOTED_MAX:
            # The collector's periodic scan of all keys will still find the dropped key.
            del self.written[next(iter(self.written))]
        self.on_written()

    def store_needed(self, key: bytes) -> None:
        """Move one page that must be kept (`needed`) from the key's log to the engine. Its logged children become
        `needed` in turn."""
        own = self.logs.by_key[key]
        page = own.needed.popitem()[0]
        try:
            encoded = self.encoded(key, page) if page in own.pages else None
            if encoded is None:
                return
            self.logs.need(key, () if page[0] == LEAF else children_in(encoded))
        except msgspec.DecodeError:
            self._count_event("records_unreadable")
            return
        except StorageError:
            own.needed[page] = None
            raise
        self._commits.queue(page_key(key, page), encoded)
        del own.pages[page]
        self._note_written(key, len(encoded))

    def remove_sealed(self, key: bytes, count: int) -> None:
        """Remove up to `count` entries from the key's page log, among those that are marked for removal."""
        self._last_roots.pop(key, None)
        self.logs.remove_sealed(key, count)

    def remove(self, key: bytes, page: bytes) -> None:
        self._note_absent(key, page)
        self._commits.queue(page_key(key, page), None)

    def synced(self, key: bytes, left: Record, right: Record) -> Record:
        """Merge two records of `key`, whose pages must be here, and store the new pages of the result."""
        if not is_paged(left) and not is_paged(right):
            return sync(left, right)
        pages = self.of(key)
        try:
            merged = synced(pages, left, right, self._last_merge(key))
        except PagesMissing as missing:
            self.restore(missing)
            raise
        if merged is not left and merged is not right and is_paged(merged):
            self.commit(pages, merged)
        return merged
