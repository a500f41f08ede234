"""Merges a peer's record of a large collection with this node's, without holding up the event loop.

`synced` cannot wait. So a caller first uses `defers` or `fetched`, which have the missing pages fetched, and a long
merge computed in steps (`prepare_merge`). `synced` then builds on that result.
"""

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.limits import (
    PAGE_FETCHES_MAX,
)
from quorate.base.ports import Row, Space
from quorate.base.steps import Wait
from quorate.dynamo.versions.record import Record, decode_record
from quorate.net.messages import PeerMessage
from quorate.replica.pages.held_trees import LAST_MERGE_HOLDER, MERGE_HOLDER
from quorate.replica.pages.store import PageStore
from quorate.storage.cold_reads import ColdReads
from quorate.values.collections.merge import SHORT_MERGE_STEPS, Merge, merge_in_steps, synced
from quorate.values.pages.layout import is_paged, may_be_paged, roots_of
from quorate.values.pages.missing import LongMerge, PagesMissing
from quorate.values.pages.page_set import (
    LEAF,
    page_key,
)
from quorate.values.versions.algebra import sync

_FETCH_WAITS_MAX: Final = 4
"""How many times `PageMerges.fetched` waits for a record's missing pages before it gives up."""
_WARMED_PAGES_MAX: Final = 1_024


class PageMerges:
    """Merges records whose members are in pages. Methods raise `StorageError`."""

    def __init__(self, store: PageStore, cold_reads: ColdReads, own_record: Callable[[bytes], Record | None]) -> None:
        """`own_record` returns this node's record of a storage key, into which peers' records are merged."""
        self._own_record = own_record
        self._store = store
        self._cold_reads = cold_reads
        self._last_merges: dict[bytes, Merge] = {}
        """For each storage key, the last merge that ran in steps. The next merge builds on its result."""
        self._keys_being_merged: set[bytes] = set()

    def synced(self, key: bytes, left: Record, right: Record) -> Record:
        """Merge two records of `key`, whose pages must be here, and store the new pages of the result."""
        if not is_paged(left) and not is_paged(right):
            return sync(left, right)
        pages = self._store.of(key)
        try:
            merged = synced(pages, left, right, self._last_merge(key))
        except PagesMissing as missing:
            self._store.restore(missing)
            raise
        if merged is not left and merged is not right and is_paged(merged):
            self._store.commit(pages, merged)
        return merged

    def defers(self, member: int, message: PeerMessage, age_ms: float, key: bytes, body: bytes) -> bool:
        """True if the record `body` cannot be merged yet. `message` is then redelivered once it can, or is dropped."""
        try:
            missing = self.missing_pages_error(key, body)
        except StorageError:
            return True  # Drop the message.
        if missing is not None:
            self._store.source().defer(member, message, age_ms, missing)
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
                self._store.source().supply(
                    missing, member, lambda done: start(resume, waits + 1) if done else resume(False)
                )

        return Wait(start)

    def missing_pages_error(self, key: bytes, body: bytes) -> PagesMissing | None:
        """Return why the encoded record `body` cannot be merged now: its pages are missing, or the merge would take too
        long. Returns None if it can be merged."""
        if not may_be_paged(body):
            return None
        try:
            record = decode_record(body)
            self._store.require(key, record)
            self.require_short_merge(key, record)
        except PagesMissing as missing:
            return missing
        except msgspec.DecodeError:
            pass  # The code that uses the record will report this.
        return None

    def require_short_merge(self, key: bytes, record: Record) -> None:
        """Raise `LongMerge` if merging `record` into the local record would block the event loop."""
        own = self._own_record(key)
        if own is None or own == record:
            return
        if (
            key in self._keys_being_merged
            or self.cold_rows_for_merge(key, own, record)
            or self._is_long_merge(key, own, record)
        ):
            raise LongMerge(self._store.of(key), roots_of(record.elements), record)

    def cold_rows_for_merge(self, key: bytes, own: Record | None, record: Record) -> list[Row]:
        """Return the uncached rows that the first steps of merging `own` and `record` would have to wait for."""
        try:
            if self._cold_reads.is_on and own is not None and (is_paged(own) or is_paged(record)):
                list(
                    islice(
                        merge_in_steps(self._store.of(key, True), own, record, self._last_merge(key)),
                        SHORT_MERGE_STEPS + 1,
                    )
                )
        except PagesMissing as missing:
            return [row for page in missing.ids for row in self._store.cold_rows(key, page)]
        except StorageError:
            return []  # The merge itself reports the failure.
        return []

    def _is_long_merge(self, key: bytes, own: Record, record: Record) -> bool:
        if not is_paged(own) and not is_paged(record):
            return False
        try:
            steps = merge_in_steps(self._store.of(key), own, record, self._last_merge(key))
            return next(islice(steps, SHORT_MERGE_STEPS, None), None) is not None
        except PagesMissing:
            return False  # Missing pages are handled later, when the merge itself runs.

    async def prepare_merge(self, key: bytes, record: Record, pause: Callable[[], Wait[None]]) -> bool:
        """Merge `record` with the local record in short steps, and cache the result for `synced`. Returns False if that
        fails."""
        self._keys_being_merged.add(key)
        try:
            await self._warm_differences(key, self._own_record(key), record)
            await self._cold_reads.warmed(partial(self.cold_rows_for_merge, key, self._own_record(key), record))
            own = self._own_record(key)
            if own is not None and self._is_long_merge(key, own, record):
                self._last_merges[key] = await self._merge_in_steps(key, own, record, pause)
        except StorageError as error:
            self._keys_being_merged.discard(key)
            self._store.restore(error)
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
                differing ^= {row[1] for row in self._store.decoded_rows(key, parent) or []}

    async def _merge_in_steps(self, key: bytes, own: Record, record: Record, pause: Callable[[], Wait[None]]) -> Merge:
        pages = self._store.of(key)
        steps = merge_in_steps(pages, own, record, self._last_merge(key))
        try:
            while True:
                self._store.save(pages, MERGE_HOLDER, next(steps))
                await pause()
        except StopIteration as end:
            merge: Merge = end.value
        self._store.save(pages, LAST_MERGE_HOLDER, merge.roots)
        self._store.holds.hold(key, MERGE_HOLDER, [])
        return merge

    def _last_merge(self, key: bytes) -> Merge | None:
        """The key's last merge that ran in steps. None if its trees are no longer protected from garbage collection."""
        if key in self._last_merges and LAST_MERGE_HOLDER not in self._store.holds.holders_of(key):
            del self._last_merges[key]
        return self._last_merges.get(key)
