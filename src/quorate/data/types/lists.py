"""Lists, in `conflicts=none` buckets.

An element is a cell whose name is its place: a number that grows towards the end. A push adds one cell, and only an
insertion moves other elements. Two sides of a partition would use the same places, so other buckets have no lists.

A new list begins at a place that depends on the time. So a queue does not use a place twice, even if it is empty in
between, and an element that is put back (`restore`) finds its old position.

A negative index counts from the end. A range includes both ends.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast

from quorate.core.cells import LIST, LIST_MIDDLE, cells_of
from quorate.core.changes import ASSIGN, REMOVE, Change
from quorate.core.errors import CallerError
from quorate.core.record import Cell, Cells
from quorate.core.store import PutRequest
from quorate.data.keys import Key, require_no_conflicts
from quorate.data.rights import Need, require
from quorate.data.session import Failed, Session
from quorate.data.transactions.runner import atomically, read_modify_write
from quorate.data.types import cells

_PLACES_PER_MS: Final = 1 << 16


async def length(session: Session, key: Key) -> int:
    return (await _read_end(session, key, 0, True))[1]


async def get(session: Session, key: Key, index: int) -> bytes | None:
    found = await _read(session, key)
    return _element(found[index]) if -len(found) <= index < len(found) else None


async def elements(session: Session, key: Key, first: int = 0, last: int = -1) -> list[bytes]:
    found = await _read(session, key)
    begin, end = _bounds(found, first, last)
    return [_element(cell) for cell in found[begin:end]]


async def positions(session: Session, key: Key, element: bytes, backwards: bool, compared_max: int) -> list[int]:
    """The indexes of `element` among the first or last `compared_max` elements (0: all)."""
    found = await _read(session, key)
    indexes = range(len(found))[:: -1 if backwards else 1][: compared_max or None]
    return [index for index in indexes if found[index].value == element]


@read_modify_write
async def push(session: Session, key: Key, new: Sequence[bytes], left: bool, only_existing: bool = False) -> int:
    """Add elements at one end, one after the other. Returns the new length."""
    found, length = await _read_end(session, key, 1, left)
    if only_existing and not found:
        return 0
    step = -1 if left else 1
    end = _place(found[0]) if found else LIST_MIDDLE + step * _PLACES_PER_MS * session.now_ms()
    await _write(session, key, [_assigned(end + step * at, element) for at, element in enumerate(new, 1)])
    return length + len(new)


@read_modify_write
async def pop(session: Session, key: Key, count: int, left: bool) -> list[bytes] | None:
    """Remove up to `count` elements at one end. None: there is no list."""
    taken, length = await _read_end(session, key, count, left)
    await _write(session, key, _removed(taken))
    return [_element(cell) for cell in taken] if length else None


@read_modify_write
async def restore(session: Session, key: Key, name: bytes, element: bytes, left: bool) -> None:
    """Undo the pop of the cell `name`. If another element has its place by now, it returns to the end that it left."""
    if cells_of(await _read(session, key), name):
        await push(session, key, [element], left)
    else:
        await _write(session, key, [Change(ASSIGN, name, element)])


@read_modify_write
async def assign(session: Session, key: Key, index: int, element: bytes) -> None:
    found = await _read(session, key)
    if not -len(found) <= index < len(found):
        raise CallerError("index out of range" if found else "no such key")
    await _write(session, key, [_assigned(_place(found[index]), element)])


@read_modify_write
async def trim(session: Session, key: Key, first: int, last: int) -> None:
    """Keep only a range."""
    found = await _read(session, key)
    begin, end = _bounds(found, first, last)
    await _write(session, key, _removed([*found[:begin], *found[end:]]))


@read_modify_write
async def remove(session: Session, key: Key, element: bytes, count: int) -> int:
    """Remove `count` equal elements: from the end if it is negative, and all if it is 0. Returns how many."""
    found = await _read(session, key)
    equal = [cell for cell in (found[::-1] if count < 0 else found) if cell.value == element][: abs(count) or None]
    await _write(session, key, _removed(equal))
    return len(equal)


@read_modify_write
async def insert(session: Session, key: Key, pivot: bytes, element: bytes, after: bool) -> int:
    """Returns the new length, 0 if there is no list, or -1 if it lacks the pivot."""
    found = await _read(session, key)
    at = next((at for at, cell in enumerate(found) if cell.value == pivot), None)
    if at is None:
        return -1 if found else 0
    following = found[at + after :]
    place = _place(following[0]) if following else _place(found[-1]) + 1
    moved = [element, *[_element(cell) for cell in following]]
    await _write(session, key, [_assigned(place + at, one) for at, one in enumerate(moved)])
    return len(found) + 1


async def move(session: Session, source: Key, target: Key, from_left: bool, to_left: bool) -> bytes | None:
    """Move one element, and return it. None: the source is empty."""

    async def push_and_remove(session: Session) -> bytes | None:
        found = await _read(session, source)
        if not found:
            return None
        cell = found[0 if from_left else -1]
        # Push first: a list that is rotated must not be empty in between, or it would lose its lifetime.
        await push(session, target, [_element(cell)], to_left)
        await _write(session, source, _removed([cell]))
        return _element(cell)

    require_order(session, [source, target])
    if session.workspace is None and source != target and not session.spans([source, target]):
        return await _move_in_steps(session, source, target, from_left, to_left)
    return await atomically(session, [source, target], push_and_remove)


async def _move_in_steps(session: Session, source: Key, target: Key, from_left: bool, to_left: bool) -> bytes | None:
    """At feature level 1. The push is a transaction of its own, so a concurrent write of the target cannot fail it."""
    require(session.account, Need.WRITE, target[0])
    if not await length(session, source):
        return None
    await length(session, target)  # It may have another type.
    popped = await pop(session, source, 1, from_left)
    if not popped:
        return None
    session.progress = f"the element {popped[0][:64]!r} has left the source, and may be in neither list"
    try:
        await push(session, target, popped, to_left)
    except Failed as error:
        if error.failure.kind != "unknown":
            await push(session, source, popped, from_left)
            session.has_written = False
        raise
    return popped[0]


def require_order(session: Session, keys: Sequence[Key]) -> None:
    require_no_conflicts(session.store, keys, "lists need", "their elements need one order on all nodes")


async def _read(session: Session, key: Key) -> Cells:
    require_order(session, [key])
    return await cells.read(session, key, LIST)


async def _read_end(session: Session, key: Key, count: int, left: bool) -> tuple[Sequence[Cell], int]:
    """Up to `count` elements, from one end inwards, and the length. In a transaction, it does not copy the others."""
    found = () if session.workspace is None else session.workspace.edited_cells(key)
    if found and found[0].name[:1] == LIST:
        require(session.account, Need.READ, key[0])
    else:
        found = await _read(session, key)
    return found[:count] if left else found[: -count - 1 : -1], len(found)


async def _write(session: Session, key: Key, changes: list[Change]) -> None:
    if changes:
        await session.put(PutRequest(*key, changes=tuple(changes)))


def _bounds(found: Cells, first: int, last: int) -> tuple[int, int]:
    begin = max(0, first + len(found) if first < 0 else first)
    return begin, max(begin, min(len(found), (last + len(found) if last < 0 else last) + 1))


def _place(cell: Cell) -> int:
    return int.from_bytes(cell.name[1:], "big")


def _element(cell: Cell) -> bytes:
    return cast(bytes, cell.value)


def _assigned(place: int, element: bytes) -> Change:
    return Change(ASSIGN, LIST + place.to_bytes(8, "big"), element)


def _removed(found: Sequence[Cell]) -> list[Change]:
    return [Change(REMOVE, cell.name) for cell in found]
