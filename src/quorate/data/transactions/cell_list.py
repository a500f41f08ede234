"""Lets a transaction edit an unpaged collection in time that does not grow with its size.

Records are immutable, so each command would copy and count all cells. Instead the cells move into a list that changes
in place, and a command is applied to an *excerpt*: a record with the lifetime, the cells that the command names, and
one more that keeps the key alive.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Set
from operator import attrgetter
from typing import Final

from quorate.base.limits import CELLS_BYTES_MAX, CELLS_MAX
from quorate.dynamo.quorum.requests import PutRequest
from quorate.dynamo.versions.record import Cell, Cells, Record
from quorate.node.crdt.changes import CLEAR, EXCHANGE, Change
from quorate.node.crdt.elements import EXPIRY, cells_of, value_cells

CELLS_MIN: Final = 32
"""A smaller collection is cheaper to copy."""
_CELL_BYTES: Final = 40
_name: Final = attrgetter("name")


def edited_names(request: PutRequest) -> frozenset[bytes] | None:
    """The cells that a put changes. None: it may change or return others."""
    if request.condition or not request.changes or any(one.action in (CLEAR, EXCHANGE) for one in request.changes):
        return None
    return frozenset([change.name for change in request.changes if change.name != EXPIRY])


def fits_unpaged(cells: Cells, changes: tuple[Change, ...]) -> bool:
    """True if `changes` cannot take these cells beyond the limits of an unpaged collection."""
    return len(cells) + len(changes) <= CELLS_MAX and _size_of(cells) + _size_of(changes) <= CELLS_BYTES_MAX


class CellList:
    """The value cells of one collection."""

    def __init__(self, record: Record) -> None:
        self._tuple: Cells | None = value_cells(record.cells)
        self.cells = list(self._tuple)
        self._bytes = _size_of(self.cells)
        self._names: list[bytes] = []
        self._replaced: list[Cells] = []
        """What each edit has replaced, for `rewind`. Not pairs: freeing one for each command would take long."""

    @property
    def edits(self) -> int:
        return len(self._replaced)

    def can_edit(self, request: PutRequest, names: Set[bytes]) -> bool:
        """False if the put could empty the collection or exceed a limit. Only the whole record shows that exactly."""
        fits = len(self.cells) + len(names) <= CELLS_MAX and self._bytes + _size_of(request.changes) <= CELLS_BYTES_MAX
        return fits and any(cell.name not in names for cell in self.cells)

    def excerpt(self, record: Record, names: Set[bytes]) -> Record:
        other = next(cell.name for cell in self.cells if cell.name not in names)
        cells = [cell for name in sorted(names | {other}) for cell in self.cells[self._span(name)]]
        return _with_values(record, tuple(cells))

    def take_edits(self, excerpt: Record, names: Set[bytes]) -> None:
        for name in sorted(names):
            self._replaced.append(self._replace(name, cells_of(excerpt.cells, name)))
            self._names.append(name)

    def rewind(self, edits: int) -> None:
        while len(self._replaced) > edits:
            self._replace(self._names.pop(), self._replaced.pop())

    def as_tuple(self) -> Cells:
        if self._tuple is None:
            self._tuple = tuple(self.cells)
        return self._tuple

    def whole(self, excerpt: Record) -> Record:
        return _with_values(excerpt, self.as_tuple())

    def _span(self, name: bytes) -> slice:
        return slice(bisect_left(self.cells, name, key=_name), bisect_right(self.cells, name, key=_name))

    def _replace(self, name: bytes, cells: Cells) -> Cells:
        span = self._span(name)
        before = tuple(self.cells[span])
        self.cells[span] = list(cells)
        self._bytes += _size_of(cells) - _size_of(before)
        self._tuple = None
        return before


def _with_values(record: Record, values: Cells) -> Record:
    heads = record.cells[: len(record.cells) - len(value_cells(record.cells))]
    return Record(record.clock, record.siblings, heads + values)


def _size_of(cells: Iterable[Cell | Change]) -> int:
    """Never less than what counts against `CELLS_BYTES_MAX`."""
    return sum([len(one.name) + _CELL_BYTES + (len(one.value) if isinstance(one.value, bytes) else 0) for one in cells])
