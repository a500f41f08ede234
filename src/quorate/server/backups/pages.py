"""The pages of large collections in a backup. A page is the same in every part that has it, so any intact copy does."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial

from quorate.adapters.storage.snapshot import Snapshot
from quorate.core.errors import StorageError
from quorate.core.pages.missing import PagesMissing
from quorate.core.pages.page_set import PageSet, Rows, children_in, id_of, page_key, rows_in
from quorate.core.ports import Space


class BackupPages:
    """Of all parts together."""

    def __init__(self, snapshots: Iterable[Snapshot]) -> None:
        self._snapshots = list(snapshots)

    def of(self, key: bytes) -> PageSet:
        return PageSet(key, partial(self._rows, key))

    def _rows(self, key: bytes, page: bytes) -> Rows | None:
        encoded = self._encoded(key, page)
        return None if encoded is None else rows_in(encoded)

    def _encoded(self, key: bytes, page: bytes) -> bytes | None:
        for place, snapshot in enumerate(self._snapshots):
            with suppress(StorageError):
                encoded = snapshot.get(Space.DATA, page_key(key, page))
                if encoded is not None and id_of(encoded) == page:
                    self._snapshots.insert(0, self._snapshots.pop(place))  # It probably has the next page too.
                    return encoded
        return None

    def below(self, pages: PageSet, roots: Iterable[bytes]) -> Iterator[bytes]:
        """The encoded pages of these trees, children first. Raises `PagesMissing`."""
        for root in roots:
            encoded = pages.made[root][1] if root in pages.made else self._encoded(pages.key, root)
            if encoded is None:
                raise PagesMissing(pages, [root])
            yield from self.below(pages, children_in(encoded))
            yield encoded
