"""Removes a collection's expired elements before a change of `conflicts` drops the record's siblings.

A sibling's TTL can be the only evidence that the elements have expired, so they would reappear without it
(`node.buckets.conversion_rules`). A large collection is a tree of pages, and gets a new tree without those elements.
Marking them as expired would not work: a merge with an older copy could undo that.
"""

from __future__ import annotations

from functools import partial

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.steps import Wait
from quorate.dynamo.versions.record import Record
from quorate.node.buckets.conversion_rules import revived_members_before, without_revived_elements
from quorate.node.pages.layout import roots_of
from quorate.node.pages.puts import without_older
from quorate.node.pages.replica.store import PageStore
from quorate.node.pages.selections import LongSelection


async def without_revived(store: PageStore, key: bytes, record: Record, now_ms: int) -> Record | None:
    """Return `record` without the expired elements that would reappear, and store any new pages. None means that the
    caller must try again."""
    since = revived_members_before(record, now_ms)
    record = without_revived_elements(record, now_ms)
    if not since:
        return record
    pages = store.of(key)
    pages.selections = {}
    # `LongSelection` means that a large collection must first be filtered in the background. Do that, and try again.
    while True:
        try:
            trimmed = without_older(pages, record, since)
            store.commit(pages, trimmed)
        except LongSelection as wanted:
            if await Wait[Failure | None](partial(store.select, wanted)) is not None:
                return None
        except StorageError as error:
            store.restore(error)
            return None
        else:
            # Protect the new pages from garbage collection, even if this node is not a replica and stores no record of
            # the key.
            store.stage(key, roots_of(trimmed.elements), ())
            return trimmed
