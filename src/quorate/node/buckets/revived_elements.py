"""Removes the expired elements that would return when a record loses its siblings (`node.buckets.conversion_rules`).

A large collection gets a new tree without them, built in steps. Rewriting their TTL would not work: a merge with an
older copy could choose its earlier form.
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
    """Return `record` without the expired elements that would reappear, and store its pages. None means retry."""
    since = revived_members_before(record, now_ms)
    record = without_revived_elements(record, now_ms)
    if not since:
        return record
    pages = store.of(key)
    pages.selections = {}
    while True:  # One round for each type of element.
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
            store.stage(key, roots_of(trimmed.elements), ())  # Keep the pages even if this node is not a replica.
            return trimmed
