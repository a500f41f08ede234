"""Reads the pages of large collections from a backup. Pages are immutable, so any part's intact copy will do."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial

from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import StorageError
from quorate.base.keyspace import prefix_end
from quorate.base.ports import Space
from quorate.node.pages.missing import PagesMissing
from quorate.node.pages.page_log import PageLog, ids_in, log_prefix, split_entry_key
from quorate.node.pages.page_set import PageSet, Rows, children_in, id_of, page_key, rows_in


def _log_in(snapshot: Snapshot, key: bytes) -> PageLog:
    """Return the page log of the collection `key` in one part, as far as it is readable."""
    log, prefix = PageLog(), log_prefix(key)
    with suppress(StorageError):
        for stored_key, entry in snapshot.scan(Space.DATA, prefix, prefix_end(prefix)):
            log.add(split_entry_key(stored_key)[1], entry, ids_in(entry))
    return log


class BackupPages:
    """Looks up pages in all parts of a backup."""

    def __init__(self, snapshots: Iterable[Snapshot]) -> None:
        self._snapshots = list(snapshots)
        self._logs: tuple[bytes, list[PageLog]] = (b"", [])
        """A cache of one collection's page log in each part, for pages that are not stored on their own."""

    def of(self, key: bytes) -> PageSet:
        return PageSet(key, partial(self._rows, key))

    def _rows(self, key: bytes, page: bytes) -> Rows | None:
        encoded = self._encoded(key, page)
        return None if encoded is None else rows_in(encoded)

    def _encoded(self, key: bytes, page: bytes) -> bytes | None:
        return self._stored(key, page) or self._logged(key, page)

    def _logged(self, key: bytes, page: bytes) -> bytes | None:
        if self._logs[0] != key:
            self._logs = (key, [_log_in(snapshot, key) for snapshot in self._snapshots])
        for log in self._logs[1]:
            if page in log.pages and (encoded := log.built(page, partial(self._stored, key))):
                return encoded
        return None

    def _stored(self, key: bytes, page: bytes) -> bytes | None:
        for place, snapshot in enumerate(self._snapshots):
            with suppress(StorageError):
                encoded = snapshot.get(Space.DATA, page_key(key, page))
                if encoded is not None and id_of(encoded) == page:
                    # Try this part first next time, because it probably has the next page too.
                    self._snapshots.insert(0, self._snapshots.pop(place))
                    return encoded
        return None

    def below(self, pages: PageSet, roots: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the encoded pages of the trees under `roots`, children first. Raises `PagesMissing`."""
        for root in roots:
            encoded = pages.made[root].encoded if root in pages.made else self._encoded(pages.key, root)
            if encoded is None:
                raise PagesMissing(pages, [root])
            yield from self.below(pages, children_in(encoded))
            yield encoded
