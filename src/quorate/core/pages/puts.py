"""Puts and deletes of a whole value, on a key that holds a paged collection in an always-writable bucket.

Nearly always they replace all members, and need no page. But a context may cover only some members, and a reset leaves
marks for the sums that it removes (`core.sums`). Then the put runs on all cells.
"""

from __future__ import annotations

from quorate.core.causality.version_vectors import descends
from quorate.core.errors import CallerError
from quorate.core.limits import COLLECTION_READ_BYTES_MAX
from quorate.core.pages.layout import joined, paged_bytes, paged_in, split, unpaged
from quorate.core.pages.page_set import PageSet
from quorate.core.record_types import Cell, Paged, Record
from quorate.core.store import PutRequest


def _trees(record: Record) -> list[Paged]:
    return [cell.value for cell in record.cells if isinstance(cell.value, Paged)]


def _fits_in_memory(record: Record) -> bool:
    return paged_bytes(record) <= COLLECTION_READ_BYTES_MAX


def needs_no_page(record: Record, request: PutRequest) -> bool:
    if request.context is not None and not descends(request.context.clock, record.clock):
        return False
    if request.operation and any(sibling.operation == request.operation for sibling in record.siblings):
        return False
    return not any(sums for paged in _trees(record) for _, _, sums in paged.writers)


def with_all_cells(pages: PageSet, record: Record) -> Record:
    """Raises `CallerError` if they are too many."""
    if not _fits_in_memory(record):
        raise CallerError("the key holds a very large collection; remove it with DEL first")
    return unpaged(pages, record)


def as_contested(pages: PageSet, record: Record) -> Record:
    """What `core.quorum.second_round` has to know of a record. If it is too large: one cell for each writer."""
    if _fits_in_memory(record):
        return unpaged(pages, record)
    others, trees = split(pages, record.cells, 0)
    cells = [Cell(top.name, actor, 1, top.time) for top in trees.values() for actor, _, _ in paged_in(top).writers]
    return Record(record.clock, record.siblings, joined(others, cells))
