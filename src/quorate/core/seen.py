"""What a client has read of one string, field or member, so that `changes.REMOVE_SEEN` can remove exactly that."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from quorate.core.cells import COUNTER
from quorate.core.errors import CallerError
from quorate.core.record_types import Actor, Cell, Context
from quorate.core.sums import marks_for

_DECODER = msgspec.msgpack.Decoder(Context)


def of_string(context: Context) -> bytes:
    """`context`: that of the read. Its marks hold the totals of the runs."""
    marks = tuple([mark for mark in context.marks if mark.name == COUNTER])
    return msgspec.msgpack.encode(Context(context.clock, marks=marks))


def of_cells(cells: Iterable[Cell]) -> bytes:
    """`cells`: those of one name, as readers get them. Their sums lack what had been reset before."""
    cells = list(cells)
    clock: dict[Actor, int] = {}
    for cell in cells:
        clock[cell.actor] = max(cell.counter, clock.get(cell.actor, 0))
    return msgspec.msgpack.encode(Context(clock, marks=tuple(marks_for(cells))))


def decode(value: bytes) -> Context:
    """Raises `CallerError`."""
    try:
        return _DECODER.decode(value)
    except msgspec.DecodeError as error:
        raise CallerError(f"the versions to remove are malformed: {error}") from error
