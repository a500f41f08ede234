"""Puts and deletes of a whole value, on a key that holds a paged collection in an always-writable bucket.

Nearly always they replace all members, and need no page. But a context may cover only some members, and a reset leaves
marks for the sums that it removes (`core.sums`). Then the put runs on the members that stay or have such sums.
"""

from __future__ import annotations

from typing import Final

from quorate.core.causality.version_vectors import descends
from quorate.core.errors import CallerError
from quorate.core.limits import COLLECTION_READ_BYTES_MAX
from quorate.core.pages import tree
from quorate.core.pages.layout import (
    Named,
    by_name,
    cells_in,
    cells_since,
    joined,
    paged_bytes,
    paged_in,
    split,
    unpaged,
)
from quorate.core.pages.page_set import PageSet
from quorate.core.pages.selections import foreign_sums, of_foreign_sums, selected
from quorate.core.record_types import Actor, Cell, Paged, Record
from quorate.core.store import PutRequest
from quorate.core.sums import CONTEXT_SUMS_MAX, require_room_for_marks

_TOO_LARGE: Final = "the key holds a very large collection; remove it with DEL first"


def _trees(record: Record) -> list[Paged]:
    return [cell.value for cell in record.cells if isinstance(cell.value, Paged)]


def _fits_in_memory(record: Record) -> bool:
    return paged_bytes(record) <= COLLECTION_READ_BYTES_MAX


def _has_sums(record: Record) -> bool:
    return any(sums for paged in _trees(record) for _, _, sums in paged.writers)


def needs_no_page(record: Record, request: PutRequest) -> bool:
    if not _covers_all(record, request):
        return False
    if request.operation and any(sibling.operation == request.operation for sibling in record.siblings):
        return False
    return not _has_sums(record)


def _covers_all(record: Record, request: PutRequest) -> bool:
    return request.context is None or descends(request.context.clock, record.clock)


def may_be_done(record: Record, request: PutRequest) -> bool:
    """True if `record` knows the operation of `request`. The put then removes nothing."""
    operation = request.operation
    return bool(operation) and any(operation in (one.operation, *one.ends) for one in record.siblings)


def with_decisive_cells(pages: PageSet, record: Record, request: PutRequest, actor: Actor) -> Record:
    """`record` without members that a new put by `actor` removes, and that leave no mark.

    Raises `PagesMissing`, and `CallerError` if the others are too many.
    """
    seen = None if request.context is None or _covers_all(record, request) else sorted(request.context.clock.items())
    others, trees = split(pages, record.cells, 0)
    named: Named = {}
    for top in trees.values():
        # `core.sums.lacks_totals` tells large collections from small ones.
        first = tree.between(pages, paged_in(top).root, 0, CONTEXT_SUMS_MAX + 1 if request.context else 0)
        named.update({row[0]: cells_in(row) for row in first})
        if seen is None:
            require_room_for_marks(foreign_sums(top, actor))
        if seen is not None or foreign_sums(top, actor):
            found = selected(pages, top, of_foreign_sums(top, actor, None if seen is None else tuple(seen)))
            if found is not None and paged_in(found).size_bytes > COLLECTION_READ_BYTES_MAX:
                raise CallerError(_TOO_LARGE)
            named.update(by_name(() if found is None else cells_since(pages, found)))
    return Record(record.clock, record.siblings, joined(others, [cell for group in named.values() for cell in group]))


def with_all_cells(pages: PageSet, record: Record) -> Record:
    """Raises `CallerError` if they are too many."""
    if not _fits_in_memory(record):
        raise CallerError(_TOO_LARGE)
    return unpaged(pages, record)


def as_contested(pages: PageSet, record: Record, keeps_cells: bool) -> Record:
    """What `core.quorum.second_round` has to know of a record. If that is enough, or if the record is too large: one
    cell for each writer."""
    if (keeps_cells or _has_sums(record)) and _fits_in_memory(record):
        return unpaged(pages, record)
    others, trees = split(pages, record.cells, 0)
    cells = [Cell(top.name, actor, 1, top.time) for top in trees.values() for actor, _, _ in paged_in(top).writers]
    return Record(record.clock, record.siblings, joined(others, cells))
