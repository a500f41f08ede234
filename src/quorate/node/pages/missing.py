"""Errors after which an operation on pages can be repeated. A compiled module could not define them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from quorate.base.errors import StorageError
from quorate.dynamo.versions.record_types import Record

if TYPE_CHECKING:
    from quorate.node.pages.page_set import PageSet


class PagesMissing(StorageError):
    """An operation needs pages that are not here. It can be repeated when they have been fetched."""

    def __init__(self, pages: PageSet, ids: Sequence[bytes]) -> None:
        super().__init__("this node lacks a part of the collection")
        self.pages = pages
        self.ids = ids


class LongMerge(PagesMissing):
    """A peer's `record` differs much from this node's. The merge can be done when it has been prepared in steps."""

    def __init__(self, pages: PageSet, roots: Sequence[bytes], record: Record) -> None:
        super().__init__(pages, roots)
        self.record = record
