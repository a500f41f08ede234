"""Caches pages by their ids. An id is a hash of the page, so an entry is never outdated."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from quorate.base.limits import (
    PAGE_CACHE_BYTES,
)
from quorate.values.pages.page_set import (
    Rows,
)

_CACHED_PAGE_BYTES: Final = 300
"""The memory that Python needs for a cache entry, in addition to the page."""
_ROWS_PER_CACHE_CALLBACK: Final = 8_192


class PageCache:
    """Keeps the most recently used pages, up to `PAGE_CACHE_BYTES`."""

    def __init__(self) -> None:
        self._cache: OrderedDict[bytes, tuple[bytes, Rows | None]] = OrderedDict()
        """Maps a page id to the page's bytes and, if decoded, its rows. A cached page is not necessarily on disk."""
        self._cached_bytes = 0
        self._newly_cached_rows = 0
        self.on_rows_cached: list[Callable[[], None]] = []
        """Called whenever the cache has gained another `_ROWS_PER_CACHE_CALLBACK` decoded rows."""

    def rows(self, page: bytes) -> Rows | None:
        """The page's decoded rows, if they are cached. This counts as a use of the page."""
        found = self._cache.get(page)
        if found is None or found[1] is None:
            return None
        self._cache.move_to_end(page)
        return found[1]

    def encoded(self, page: bytes) -> bytes | None:
        """The encoded page if it is in the cache, and otherwise None."""
        found = self._cache.get(page)
        return None if found is None else found[0]

    def forget(self, page: bytes) -> None:
        """Drop `page` from the cache."""
        found = self._cache.pop(page, None)
        if found is not None:
            self._cached_bytes -= len(found[0]) + _CACHED_PAGE_BYTES

    def remember(self, page: bytes, encoded: bytes, rows: Rows | None = None) -> None:
        """Add a page to the cache, with its decoded `rows` if they are known."""
        self.add(page, encoded, rows, 0 if rows is None else len(rows))

    def add(self, page: bytes, encoded: bytes, rows: Rows | None, new_rows: int) -> None:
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
            for listener in self.on_rows_cached:
                listener()
