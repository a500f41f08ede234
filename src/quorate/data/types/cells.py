"""What all collections share: reading and changing cells. `core.cells` explains how cells make up a value.

`kind` is a type from `core.cells`, such as `HASH`. A *member* is the name of a cell without that prefix.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, TypeVar

from xxhash import xxh3_64_intdigest

from quorate.core.cells import COUNTER, EXPIRY, value_of
from quorate.core.changes import ADD, ALWAYS, ASSIGN, DELETE, REMOVE, Change, Outcome, Outcomes
from quorate.core.errors import CallerError
from quorate.core.limits import (
    CELL_NAME_BYTES_MAX,
    CELLS_BYTES_MAX,
    CELLS_MAX,
    CHANGES_MAX,
    COLLECTION_READ_BYTES_MAX,
    COMMAND_BYTES_MAX,
)
from quorate.core.pages import layout
from quorate.core.pages.members import TOO_MUCH, Members
from quorate.core.record_types import Cells, CellValue
from quorate.core.store import Failure, GetResult, LifetimeRequest, PutRequest
from quorate.data import paged_reads
from quorate.data.keys import Key
from quorate.data.lifetimes import BUCKET
from quorate.data.session import Failed, Session, size_of
from quorate.data.transactions import many_keys

T = TypeVar("T")

WRONG_TYPE: Final = Failure("wrong type", "Operation against a key holding the wrong kind of value")

Member = tuple[bytes, CellValue]
"""A member and its value."""

_FOLDED_PER_TURN: Final = 5_000
"""Cells that `fold` converts between two pauses."""

# Reading.


def check_type(found: GetResult, kinds: bytes) -> None:
    """The key must be absent or have one of these types. `COUNTER` stands for strings."""
    if found.found and (COUNTER if found.collection is None else found.collection.cells[0].name[:1]) not in kinds:
        raise Failed(WRONG_TYPE)


async def look(
    session: Session, key: Key, kinds: bytes, reader: Callable[[Members], T], before_write: bool = False
) -> T:
    """What `reader` finds in a collection. It costs what `reader` touches.

    `reader` runs again whenever pages had to be fetched, so it must have no effects, and must not keep its argument.
    """
    found = await (session.get_before_write(key) if before_write else session.get(key))
    check_type(found, kinds)
    return await paged_reads.look(session, key, found, reader)


async def members_of(session: Session, key: Key, kinds: bytes) -> Members:
    """For a read of several steps, each with `paged_reads.fetching`. All steps see the same version."""
    found = await session.get(key)
    check_type(found, kinds)
    return paged_reads.members_in(session, key, found)


async def read(session: Session, key: Key, kinds: bytes) -> Cells:
    """All cells. Prefer `look`."""
    return await _all_cells(session, key, await session.get(key), kinds)


async def _all_cells(session: Session, key: Key, found: GetResult, kinds: bytes) -> Cells:
    check_type(found, kinds)
    collection = (await paged_reads.whole(session, key, found)).collection
    return () if collection is None else collection.cells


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
    if total_bytes + sum(map(paged_reads.size_in_pages, results.values())) > COMMAND_BYTES_MAX:
        raise CallerError(f"the collections take more than {COMMAND_BYTES_MAX} bytes; name fewer")
    found = {key: await _all_cells(session, key, results[key], kinds) for key in dict.fromkeys(keys)}
    return [found[key] for key in keys]


async def count(session: Session, key: Key, kind: bytes) -> int:
    return await look(session, key, kind, len)


async def count_common(session: Session, keys: Sequence[Key], kinds: bytes) -> int:
    """The number of members that all these collections have."""
    found = await read_all(session, keys, kinds)
    common: set[bytes] = await fold(session, found, lambda _, one: {cell.name[1:] for cell in one}, set.intersection)
    return len(common)


async def fold(
    session: Session, found: Sequence[Cells], convert: Callable[[int, Cells], T], combine: Callable[[T, T], T]
) -> T:
    """Convert each collection, given its place, and combine it with those before it. Other requests run in between."""
    result, since_pause = convert(0, found[0]), len(found[0])
    for place in range(1, len(found)):
        if since_pause > _FOLDED_PER_TURN:
            await session.pause()
            since_pause = 0
        result = combine(result, convert(place, found[place]))
        since_pause += len(found[place])
    return result


async def named(session: Session, key: Key, kind: bytes, members: Sequence[bytes]) -> list[Cells]:
    """The cells of each of these members."""
    names = [kind + member for member in members]
    return await look(session, key, kind, lambda found: found.all_named(names))


async def contains(session: Session, key: Key, kind: bytes, members: Sequence[bytes]) -> list[bool]:
    return list(map(bool, await named(session, key, kind, members)))


async def random_members(session: Session, key: Key, kind: bytes, count: int) -> list[Member]:
    """Up to `count` different members. If `count` is negative, exactly that many, with repetitions."""
    choose = sampler(session)
    found = await look(session, key, kind, lambda members: choose(members, count))
    return [(cells[0].name[1:], value_of(cells)) for cells in found]


def sampler(session: Session) -> Callable[[Members, int], list[Cells]]:
    """A function that chooses as `random_members` does. It chooses the same each time, so a `look` can repeat it."""
    seed = (session.database.random if session.workspace is None else session.workspace.random)()

    def choose(members: Members, count: int) -> list[Cells]:
        places = _random_places(seed, len(members), count)
        found: dict[int, Cells] = {}
        size_bytes = 0
        for place in sorted(set(places)):
            found[place] = members.slice(place, place + 1)
            size_bytes += layout.size_of(found[place])
            if size_bytes > COLLECTION_READ_BYTES_MAX:
                raise CallerError(TOO_MUCH)
        return [found[place] for place in places]

    return choose


def _random_places(seed: float, size: int, count: int) -> list[int]:
    if not size or count >= size:
        return list(range(size))
    if abs(count) == 1:
        return [int(seed * size)]
    draws = [xxh3_64_intdigest(b"%d" % number, int(seed * 2**53)) for number in range(abs(count))]
    if count < 0:
        return [draw % size for draw in draws]
    moved: dict[int, int] = {}
    for place, draw in enumerate(draws):  # The first steps of a Fisher-Yates shuffle.
        other = place + draw % (size - place)
        moved[place], moved[other] = moved.get(other, other), moved.get(place, place)
    return [moved[place] for place in range(count)]


async def page(session: Session, key: Key, kind: bytes, after: bytes, count: int) -> tuple[Cells, bytes]:
    """The cells of `count` members that follow the name `after`, and the `after` of the next page (empty: none).

    A member that exists from the first page to the last is found exactly once.
    """

    def reader(members: Members) -> tuple[Cells, bytes]:
        begin = members.index(after + b"\0") if after else 0
        end = begin + min(count, members.chunk_members())
        cells = members.slice(begin, end)
        return cells, cells[-1].name if end < len(members) else b""

    return await look(session, key, kind, reader)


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
        raise CallerError(f"one command writes at most {CELLS_MAX} members, and the result has {len(members)}")
    await change(session, key, [*DELETE, *[Change(ASSIGN, kind + member, value) for member, value in members]])
    return len(members)


async def rewrite(session: Session, key: Key, kept: Iterable[tuple[bytes, CellValue]]) -> None:
    """In a transaction: remove all cells except these, which are given by name. The lifetime stays."""
    changes = [Change(ASSIGN, name, value) for name, value in kept]
    expiry_ms = (await session.get(key)).own_expiry_ms
    if changes and expiry_ms != BUCKET:
        changes.append(Change(ASSIGN, EXPIRY, expiry_ms))
    await session.put(PutRequest(*key, changes=(*DELETE, *changes)))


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
    if len(changes) > CHANGES_MAX:
        raise CallerError(f"one command changes at most {CELLS_MAX} members, and these are {len(changes)}")
    size = 0
    for one in changes:
        check_cell_name(len(one.name) - 1)
        size += len(one.name) + (len(one.value) if isinstance(one.value, bytes) else 0)
    if size > CELLS_BYTES_MAX:
        raise CallerError(f"one command writes at most {CELLS_BYTES_MAX} bytes of a collection, and these are {size}")
