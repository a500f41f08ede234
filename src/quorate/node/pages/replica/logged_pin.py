"""A snapshot of the storage engine that also shows the pages of large collections that are still only in a log
(`page_logs`)."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from quorate.base.ports import Pin
from quorate.node.pages.page_log import PageLog
from quorate.node.pages.page_set import ID_BYTES, PAGES, page_key
from quorate.node.pages.replica.store import PageStore


class LoggedPin:
    """Implements `base.ports.Pin`. A logged page is found only by a scan of exactly its key."""

    def __init__(self, pin: Pin, store: PageStore) -> None:
        """`pin` must have just been taken, with no writes queued."""
        self._pin = pin
        self._cached = store.cached
        self._logs: dict[bytes, PageLog] = {}
        """A copy of each key's log, by the prefix of that key's pages."""
        for key, log in store.logs.by_key.items():
            own = self._logs[page_key(key)] = PageLog()
            own.pages = log.pages.copy()

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        prefix, page = start[:-ID_BYTES], start[-ID_BYTES:]
        log = self._logs.get(prefix) if start.startswith(PAGES) and end == start + b"\0" else None
        if log is not None and page in log.pages:
            encoded = self._cached(page) or log.built(page, partial(self._stored, prefix), self._cached)
            if encoded is not None:
                return iter([(start, encoded)])
        return self._pin.scan(start, end)

    def _stored(self, prefix: bytes, page: bytes) -> bytes | None:
        return dict(self._pin.scan(prefix + page, prefix + page + b"\0")).get(prefix + page)

    def close(self) -> None:
        self._logs = {}
        self._pin.close()
