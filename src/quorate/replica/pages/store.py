"""Stores the pages of this node's large collections, separately for each storage key.

The latest pages of a busy key are only in its log (`page_logs`), but count as stored. Invariants:
- If a page is stored, so are all pages below it. Children are written first, and parents are removed first.
- A record or hint is stored only if the root pages of its trees are, which implies that all its pages are.
- `node.upkeep.page_collector` removes a page only if nothing has used it for `PAGES_KEPT_MS`.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, Protocol

import msgspec

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import (
    PAGE_ENTRIES_WAITING_MAX,
    PAGE_ENTRY_BYTES_MAX,
    PAGED_KEYS_NOTED_MAX,
    PAGES_PUSHED_BYTES_MAX,
    PAGES_PUSHED_MAX,
)
from quorate.base.ports import Clock, Row, Space
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.versions.record import Record
from quorate.net.messages import PeerMessage
from quorate.replica.pages.cache import PageCache
from quorate.replica.pages.held_trees import HeldTrees
from quorate.replica.pages.messages import PagesPush
from quorate.replica.pages.page_logs import PageLogs
from quorate.storage.cold_reads import ColdReads
from quorate.storage.commit_queue import CommitQueue
from quorate.values.pages.layout import roots_of
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_log import ENTRY_PAGES_MAX, encode_entry, page_ids_in, pages_in
from quorate.values.pages.page_set import (
    LEAF,
    NewPage,
    PageSet,
    Rows,
    children_in,
    id_of,
    page_key,
    rows_in,
)
from quorate.values.pages.selections import LongSelection

log: Final = logging.getLogger(__name__)

_URGENT_WRITTEN_BYTES: Final = 1 << 62
"""A byte count larger than any real one. Storing it in `PageStore.written` makes the garbage collector check a key's
pages soon."""


class GarbageGuard:
    """The pages of one key that have been used since its garbage collection began, and must survive it."""

    def __init__(self, roots: Iterable[bytes]) -> None:
        self.roots = dict.fromkeys(roots)
        """The root pages of the trees that garbage collection must keep entirely."""
        self.added: set[bytes] = set()
        """The pages written since the garbage collection began. Their children are in this set too, or in the trees of
        `roots`."""


class PageSource(Protocol):
    """Fetches the pages that this node lacks from its peers (`node.common.pages.transfer`)."""

    def fetch(self, key: bytes, roots: Sequence[bytes], member: int, done: Callable[[bool], None]) -> None: ...

    def supply(self, missing: PagesMissing, member: int, done: Callable[[bool], None]) -> None: ...

    def select(self, wanted: LongSelection, done: Callable[[Failure | None], None], /) -> None: ...

    def defer(self, member: int, message: PeerMessage, age_ms: float, missing: PagesMissing) -> None:
        """Fetch the missing pages, and deliver `message` again."""


class PageStore:
    """Reads and writes pages, and tells a running garbage collection of their use. Methods raise `StorageError`."""

    def __init__(
        self,
        commits: CommitQueue,
        cold_reads: ColdReads,
        clock: Clock,
        count: Callable[[str], None],
        view: ClusterView,
        source: Callable[[], PageSource],
    ) -> None:
        self.source: Final = source
        self._view = view
        self._cold_reads = cold_reads
        self._commits = commits
        self._count_event = count
        self.cache = PageCache()
        self.holds = HeldTrees(clock)
        self._find_cached: Callable[[bytes], bytes | None] = self.cache.encoded
        self._read_encoded: Callable[[bytes, bytes], bytes | None] = self._read_through_cache
        self.logs = PageLogs(commits)
        self._on_page_read: Callable[[bytes, bytes], None] = self.logs.use
        self._early_pushes: deque[PagesPush] = deque(maxlen=PAGE_ENTRIES_WAITING_MAX)
        """Pages pushed by peers that arrived before the trees they build on. `retry_early_pushes` retries them."""
        self._last_roots: dict[bytes, list[bytes]] = {}
        """For each storage key, the root pages of its last record. They are known to be stored, which saves the next
        write a disk read."""
        self.guards: dict[bytes, GarbageGuard] = {}
        self.written: dict[bytes, int] = {}
        """For each storage key, the bytes of pages written since its last garbage collection."""
        self.on_written: list[Callable[[], None]] = []

    def of(self, key: bytes, may_wait: bool = False) -> PageSet:
        """Return the pages of a key. With `may_wait`, uncached pages may raise `PagesMissing`, which the caller must
        first pass to `ColdPages.warms`.
        """
        load = partial(self.decoded_rows, key)
        pages = PageSet(key, load, self._find_cached, self._on_page_read, self._read_encoded)
        if may_wait and self._cold_reads.is_on:
            pages.is_cold = partial(self._is_cold, key)
        return pages

    def _may_log(self, key: bytes) -> bool:
        """True if pages of `key` may be sent as patches (`page_log`). False if other regions store the key, because
        they often lack the page that a patch applies to."""
        return not self._view.placement_of(key).far

    def _is_cold(self, key: bytes, page: bytes) -> bool:
        return self.cache.encoded(page) is None and bool(self.cold_rows(key, page))

    def cold_rows(self, key: bytes, page: bytes) -> list[Row]:
        """Return the uncached rows that `encoded` would read: the page itself or, for a logged page, the stored page
        that its patches apply to."""
        own = self.logs.by_key.get(key)
        ids: list[bytes] = []
        if own is None or page not in own.pages:
            ids.append(page)
        elif self.cache.encoded(page) is None:
            own.built(page, ids.append, self._find_cached)
        return self._cold_reads.cold([(Space.DATA, page_key(key, one)) for one in ids])

    def encoded(self, key: bytes, page: bytes) -> bytes | None:
        """The bytes of a stored or logged page, verified against its id. None if it is absent or damaged."""
        own = self.logs.by_key.get(key)
        if own is None or page not in own.pages:
            return self._read_from_engine(key, page)
        encoded = self.cache.encoded(page) or own.built(page, partial(self._read_from_engine, key), self._find_cached)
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
        for listener in self.on_written:
            listener()
        self.source().fetch(key, ids, 0, lambda fetched: None)

    def _read_through_cache(self, key: bytes, page: bytes) -> bytes | None:
        encoded = self.cache.encoded(page)
        if encoded is None and (encoded := self.encoded(key, page)) is not None:
            self.cache.remember(page, encoded)
        return encoded

    def decoded_rows(self, key: bytes, page: bytes) -> Rows | None:
        rows = self.cache.rows(page)
        if rows is not None:
            return rows
        encoded = self.cache.encoded(page) or self.encoded(key, page)
        if encoded is not None:
            try:
                rows = rows_in(encoded)
            except msgspec.DecodeError:
                self._count_event("records_unreadable")
                return None
            self.cache.remember(page, encoded, rows)
        return rows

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
        missing = []
        known = self._last_roots.get(key)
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

    def save(self, pages: PageSet, holder: int, roots: list[bytes]) -> int:
        """Store the pages that unfinished work has created so far, and protect its trees `roots` from garbage
        collection. Returns the size of the new pages."""
        sources, ids, new = self._new_pages(pages, roots)
        made = [one.encoded for one in new]
        self.put_all(pages.key, ids, made, sources)
        pages.made = {}
        pages.sources = {}
        self.holds.hold(pages.key, holder, roots)
        return sum(map(len, made))

    def store_restored_page(self, key: bytes, encoded: bytes) -> None:
        """Store a page from a backup, whose children must be stored. Raises `PagesMissing`, `msgspec.DecodeError`."""
        children = children_in(encoded)
        page = id_of(encoded)
        self._require_roots(key, children)
        self.put_all(key, [page], [encoded], children)
        self.holds.stage(key, [page], children)

    def commit(self, pages: PageSet, record: Record) -> PagesPush | None:
        """Queue the new pages of `record` for writing. Returns a message that sends them to the other replicas ahead of
        the record, or None if there are no new pages or too many."""
        key = pages.key
        own = roots_of(record.elements)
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
            self.cache.forget(pages.replaced.pop())
        ids = pages.new_pages_under(roots)
        new = []
        for page in ids:
            made = pages.made[page]
            self.cache.add(page, made.encoded, made.rows, len(made.edits) or len(made.rows))
            new.append(made)
        return sources, ids, new

    def _log_entry_for(self, key: bytes, ids: list[bytes], new: list[NewPage]) -> bytes:
        """A log entry for the new pages, or b"" if they should be stored directly."""
        if not 0 < len(ids) <= ENTRY_PAGES_MAX or not self._may_log(key):
            return b""
        size_bytes = 0
        has_patch = False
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
        key = push.key
        sources = push.sources
        entry = push.entry
        if self._missing_roots(key, sources):
            for encoded in push.pages:
                self.cache.remember(id_of(encoded), encoded)
            if entry:
                self._early_pushes.append(push)
        elif not entry:
            self.put_all(key, [id_of(encoded) for encoded in push.pages], push.pages, sources)
        elif self.logs.has_room() and self._may_log(key):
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
        prefix = page_key(key)
        size_bytes = 0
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
        for listener in self.on_written:
            listener()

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
