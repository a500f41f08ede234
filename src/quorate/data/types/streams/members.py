"""Reads the cells of a stream by name and by position."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from operator import attrgetter
from typing import Final, TypeVar

from quorate.core.cells import cells_of
from quorate.core.record_types import Cells
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.types import cells

T = TypeVar("T")
_name: Final = attrgetter("name")


class Members:
    """Each name has one cell."""

    def __init__(self, found: Cells = ()) -> None:
        self._cells = found

    def __bool__(self) -> bool:
        return bool(self._cells)

    def named(self, name: bytes) -> Cells:
        return cells_of(self._cells, name)

    def index(self, name: bytes) -> int:
        """How many cells have a smaller name."""
        return bisect_left(self._cells, name, key=_name)

    def between(self, low: bytes, high: bytes, limit: int = -1, reverse: bool = False) -> Cells:
        """The first `limit` cells with low ≤ name < high, or the last ones, the last first."""
        begin, end = self.index(low), self.index(high)
        if 0 <= limit < end - begin:
            begin, end = (end - limit, end) if reverse else (begin, begin + limit)
        return self._cells[begin:end][:: -1 if reverse else 1]


async def look(session: Session, key: Key, kind: bytes, reader: Callable[[Members], T]) -> T:
    return reader(Members(await cells.read(session, key, kind)))
