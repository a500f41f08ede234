"""Errors after which an operation on pages can be retried. They have their own module because a compiled module cannot
define these exception classes."""

from collections.abc import Sequence
from typing import Any

from quorate.base.errors import StorageError
from quorate.dynamo.versions.record_types import Record


class PagesMissing(StorageError):
    """An operation needs the pages `ids`, which this node lacks. It can be repeated once they have been fetched."""

    def __init__(self, pages: Any, ids: Sequence[bytes]) -> None:
        super().__init__("this node is missing part of the collection")
        self.pages = pages
        """The operation's `PageSet`, to which fetched pages are added. It is untyped to avoid an import cycle."""
        self.ids = ids


class LongMerge(PagesMissing):
    """A peer's `record` differs too much from this node's to merge in one step. Prepare the merge, then retry."""

    def __init__(self, pages: Any, roots: Sequence[bytes], record: Record) -> None:
        super().__init__(pages, roots)
        self.record = record
