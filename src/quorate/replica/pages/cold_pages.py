"""Reads the pages of large collections from a slow disk in the background (`storage.cold_reads`).

An operation learns which page it needs only by reading the parent page. So a *cold* page, one that is not cached,
counts as missing: the operation raises `PagesMissing`, waits in `warms`, and runs again. If the operation names the
collection's members that it touches, the pages of those members are prefetched.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.ports import Row, Space
from quorate.dynamo.store.records import RecordStore
from quorate.replica.pages.store import PageStore
from quorate.storage.cold_reads import ColdReads
from quorate.values.pages.layout import roots_in
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_set import LEAF, PageSet, Rows, page_key
from quorate.values.pages.tree import find_all

_PREFETCHED_MEMBERS_MAX: Final = 256
"""The pages of at most this many members are prefetched for a write. A larger write runs in steps."""


class ColdPages:
    """Finds the uncached (*cold*) rows that an operation on a large collection needs, and reads them ahead of it."""

    def __init__(self, cold_reads: ColdReads, store: PageStore, records: RecordStore) -> None:
        self._cold_reads = cold_reads
        self._page_store = store
        self._records = records

    def warms(self, error: Exception, resume: Callable[[bool], None]) -> bool:
        """If `error` may only mean that pages are not cached, read them in the background, call `resume` afterwards,
        and return True."""
        if type(error) is not PagesMissing or error.pages.is_cold is None:
            return False
        if (error.pages.warmed or set()).issuperset(error.ids):
            return False
        self.warm(error.pages, error.ids, resume)
        return True

    def warm(self, pages: PageSet, ids: Sequence[bytes], resume: Callable[[bool], None]) -> None:
        """Read the pages `ids` from disk in the background, and then call `resume`."""
        pages.warmed = pages.warmed or set()
        pages.warmed.update(ids)
        self._cold_reads.when_warm(partial(self.requested_rows, pages.key, ids, False), resume)

    def stored(self, key: bytes, roots: Iterable[bytes]) -> list[Row]:
        """Return the uncached rows that must be read to check whether the trees with these `roots` are stored."""
        return self._cold_reads.cold(
            [(Space.DATA, page_key(key, one)) for one in roots if not self._page_store.logs.has(key, one)]
        )

    def requested_rows(self, key: bytes, ids: Sequence[bytes], with_ends: bool) -> list[Row]:
        """Return the engine's rows for the pages `ids` that are not cached. With `with_ends`, also descend to the first
        and the last page of each level below them."""
        cold: list[Row] = []
        for page in ids:
            cold += (own := self._page_store.cold_rows(key, page))
            if with_ends and not own and (rows := self._child_rows(key, page)):
                cold += self.requested_rows(key, [rows[0][1], rows[-1][1]], True)
        return cold

    def cold_rows_on_paths(self, key: bytes, names: Sequence[bytes]) -> list[Row]:
        """Return the next uncached rows that a write of the members `names` needs. The key's record must be cached."""
        cold: list[Row] = []
        with suppress(StorageError):  # The write itself reports the failure.
            stored = self._records.read(key, remember=False)
            roots = [] if stored is None else roots_in(stored[2])
            cold += self.stored(key, roots)
            for root in roots if names else ():
                cold += self.cold_rows_in_tree(self._page_store.of(key), root, names[:_PREFETCHED_MEMBERS_MAX])
        return cold

    def cold_rows_in_tree(self, pages: PageSet, root: bytes, keys: Sequence[bytes]) -> list[Row]:
        """Return the first uncached rows on the paths from the page `root` down to `keys`."""
        probing = self._page_store.of(pages.key, may_wait=True)
        probing.made = pages.made
        try:
            find_all(probing, root, keys)
        except StorageError as error:  # The operation itself reports a failure.
            return self.requested_rows(pages.key, error.ids, False) if isinstance(error, PagesMissing) else []
        return []

    def _child_rows(self, key: bytes, page: bytes) -> Rows | None:
        with suppress(StorageError):  # The operation itself reports the failure.
            return None if page[0] == LEAF else self._page_store.of(key).find(page)
        return None
