"""What all collections share: reading and changing cells. `core.cells` explains how cells make up a value.

`kind` is a type from `core.cells`, such as `HASH`. A *member* is the name of a cell without that prefix.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final

from quorate.core.cells import COUNTER, EXPIRY, cells_of, value_of
from quorate.core.changes import ADD, ALWAYS, ASSIGN, DELETE, REMOVE, Change, Outcome, Outcomes
from quorate.core.errors import CallerError
from quorate.core.limits import CELL_NAME_BYTES_MAX, CELLS_BYTES_MAX, CELLS_MAX, COMMAND_BYTES_MAX
from quorate.core.record_types import Cells, CellValue
from quorate.core.store import Failure, GetResult, LifetimeRequest, PutRequest
from quorate.data.keys import Key
from quorate.data.lifetimes import BUCKET
from quorate.data.session import Failed, Session, size_of
from quorate.data.transactions import many_keys

WRONG_TYPE: Final = Failure("wrong type", "Operation against a key holding the wrong kind of value")

Member = tuple[bytes, CellValue]
"""A member and its value."""

# Reading.


def of_type(found: GetResult, kinds: bytes) -> Cells:
    """The cells of a key that must be absent or have one of these types. `COUNTER` stands for strings."""
    cells = () if found.collection is None else found.collection.cells
    if found.found and (cells[0].name[:1] if cells else COUNTER) not in kinds:
        raise Failed(WRONG_TYPE)
    return cells


async def read(session: Session, key: Key, kinds: bytes) -> Cells:
    return of_type(await session.get(key), kinds)


async def read_before_write(session: Session, key: Key, kinds: bytes) -> Cells:
    return of_type(await session.get_before_write(key), kinds)


async def read_all(session: Session, keys: Sequence[Key], kinds: bytes) -> list[Cells]:
    results: dict[Key, GetResult] = {}
    total_bytes = 0

    def take(key: Key, found: GetResult) -> None:
        nonlocal total_bytes
        more_bytes = size_of(found) - (size_of(results[key]) if key in results else 0)
        total_bytes += more_bytes
        if total_bytes > COMMAND_BYTES_MAX:
            raise CallerError(f"the collections take more than {COMMAND_BYTES_MAX} bytes; name fewer")
        session.hold(more_bytes)
        results[key] = found

    await many_keys.read_all(session, keys, take)
    return [of_type(results[key], kinds) for key in keys]


async def count(session: Session, key: Key, kind: bytes) -> int:
    """The number of members. Concurrent writes may have left several cells for one."""
    return len({cell.name for cell in await read(session, key, kind)})


async def count_common(session: Session, keys: Sequence[Key], kinds: bytes) -> int:
    """The number of members that all these collections have."""
    found = await read_all(session, keys, kinds)
    return len(set.intersection(*[{cell.name[1:] for cell in cells} for cells in found]))


async def contains(session: Session, key: Key, kind: bytes, members: Sequence[bytes]) -> list[bool]:
    cells = await read(session, key, kind)
    return [bool(cells_of(cells, kind + member)) for member in members]


async def random_members(session: Session, key: Key, kind: bytes, count: int) -> list[Member]:
    """Up to `count` different members. If `count` is negative, exactly that many, with repetitions."""
    cells = await read(session, key, kind)
    names = random_names(session, cells, count)
    values = {name: value_of(cells_of(cells, name)) for name in dict.fromkeys(names)}
    return [(name[1:], values[name]) for name in names]


def random_names(session: Session, cells: Cells, count: int) -> list[bytes]:
    """As `random_members`, but the names of cells."""
    random = session.database.random
    if not cells:
        return []
    if abs(count) == 1:
        return [cells[int(random() * len(cells))].name]
    names = list(dict.fromkeys([cell.name for cell in cells]))
    if count < 0:
        return [names[int(random() * len(names))] for _ in range(-count)]
    if count < len(names):
        for place in range(count):  # The first steps of a Fisher-Yates shuffle.
            other = place + int(random() * (len(names) - place))
            names[place], names[other] = names[other], names[place]
    return names[:count]


async def page(session: Session, key: Key, kind: bytes, after: bytes, count: int) -> tuple[Cells, bytes]:
    """About `count` cells that follow the name `after`, and the `after` of the next page (empty: there is none).

    A member that exists from the first page to the last is found exactly once.
    """
    cells = await read(session, key, kind)
    begin = _end_of(cells, after) if after else 0
    if begin + count >= len(cells):
        return cells[begin:], b""
    last = cells[begin + count - 1].name
    end = _end_of(cells, last)
    return cells[begin:end], last if end < len(cells) else b""


def _end_of(cells: Cells, name: bytes) -> int:
    return bisect_left(cells, name + b"\0", key=attrgetter("name"))


# Writing. With an `expiry_ms`, a write also sets the key's lifetime.


async def assign(
    session: Session,
    key: Key,
    kind: bytes,
    members: Iterable[Member],
    conditions: int = ALWAYS,
    expiry_ms: int = BUCKET,
) -> Outcomes:
    """For each member: `ADDED`, `CHANGED`, `UNCHANGED`, or None if the conditions are not met."""
    changes = [Change(ASSIGN, kind + member, value, conditions) for member, value in members]
    return await change(session, key, changes, expiry_ms)


async def remove(session: Session, key: Key, kind: bytes, members: Iterable[bytes], expiry_ms: int = BUCKET) -> int:
    """Returns how many of the members existed."""
    return (await change(session, key, [Change(REMOVE, kind + member) for member in members], expiry_ms)).count(1)


async def add(
    session: Session, key: Key, name: bytes, amount: CellValue, conditions: int = ALWAYS, expiry_ms: int = BUCKET
) -> Outcome:
    """Add to the number in a cell. Returns the sum, as `core.changes.ADD` describes."""
    return (await change(session, key, [Change(ADD, name, amount, conditions)], expiry_ms))[0]


async def replace(session: Session, key: Key, kind: bytes, members: Sequence[Member]) -> int:
    """Replace whatever the key holds by a collection. Returns the number of members."""
    if len(members) > CELLS_MAX:
        raise CallerError(f"a collection holds at most {CELLS_MAX} members, and the result has {len(members)}")
    await change(session, key, [*DELETE, *[Change(ASSIGN, kind + member, value) for member, value in members]])
    return len(members)


async def change(session: Session, key: Key, changes: Sequence[Change], expiry_ms: int = BUCKET) -> Outcomes:
    """Make all these changes in one write. Returns the outcome of each."""
    _check_size(changes)
    if expiry_ms == BUCKET:
        return (await session.put(PutRequest(*key, changes=tuple(changes)))).outcomes
    result = await session.put(PutRequest(*key, changes=(*changes, Change(ASSIGN, EXPIRY, expiry_ms))))
    if result.siblings:  # A number that was put and then incremented has a value beside the cells.
        session.progress = "the change was done, but the lifetime may be the old one; do not repeat the change"
        await session.change_lifetime(LifetimeRequest(*key, expiry_ms))
    return result.outcomes[:-1]


def check_cell_name(size: int) -> None:
    """Raise `CallerError` if a field or member of this many bytes is too long."""
    if size > CELL_NAME_BYTES_MAX:
        raise CallerError(f"a field or member has at most {CELL_NAME_BYTES_MAX} bytes; this one has {size}")


def _check_size(changes: Sequence[Change]) -> None:
    size = 0
    for one in changes:
        check_cell_name(len(one.name) - 1)
        size += len(one.name) + (len(one.value) if isinstance(one.value, bytes) else 0)
    if size > CELLS_BYTES_MAX:
        raise CallerError(f"a collection holds at most {CELLS_BYTES_MAX} bytes, and these are {size}")
