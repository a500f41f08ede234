"""Sets. Each member merges separately: if one client adds it while another removes it, it stays."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence, Set

from quorate.core.cells import SET, values
from quorate.core.changes import ADDED
from quorate.core.limits import CELLS_MAX
from quorate.core.pages import members as collection
from quorate.data import moves
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.transactions.runner import atomically_if_possible
from quorate.data.types import cells, pops

Members = dict[bytes, None]
"""A set that keeps its order."""
Combine = Callable[[Members, Members], Members]


async def members(session: Session, key: Key) -> list[bytes]:
    return [member for member, _ in values(await cells.read(session, key, SET))]


async def add(session: Session, key: Key, members: Iterable[bytes]) -> int:
    """Returns how many members are new."""
    return (await cells.assign(session, key, SET, [(member, None) for member in members])).count(ADDED)


async def remove(session: Session, key: Key, members: Iterable[bytes]) -> int:
    return await cells.remove(session, key, SET, members)


async def pop(session: Session, key: Key, count: int) -> list[bytes]:
    """Remove up to `count` random members."""

    def chooser(session: Session) -> pops.Choose[bytes]:
        sample, most = cells.sampler(session), min(count, CELLS_MAX)

        def choose(found: collection.Members, taken: Set[bytes]) -> dict[bytes, bytes]:
            names = [member[0].name for member in sample(found, most + len(taken))]
            return {name: name[1:] for name in [name for name in names if name not in taken][:most]}

        return choose

    return await pops.take(session, key, SET, chooser)


async def move(session: Session, source: Key, target: Key, member: bytes) -> bool:
    """Returns whether the source had the member."""
    cells.check_cell_name(len(member))
    return await moves.run(session, source, target, lambda inside: _move(inside, source, target, member))


async def _move(session: Session, source: Key, target: Key, member: bytes) -> bool:
    """Adds the member to the target first, so it is never in neither set."""
    exists, found = await cells.look(session, source, SET, lambda one: (bool(one), one.named(SET + member)), True)
    if not exists:
        return False
    present = bool(found)
    if not present or source == target:
        cells.check_type(await session.get_before_write(target), SET)  # A target of another type is still an error.
        return present
    await add(session, target, [member])
    if session.workspace:
        await remove(session, source, [member])
    else:
        await moves.remove(session, source, found)
    return True


def intersection(one: Members, other: Members) -> Members:
    return dict.fromkeys([member for member in one if member in other])


def union(one: Members, other: Members) -> Members:
    one.update(other)  # In place: a copy for each key would take quadratic time.
    return one


def difference(one: Members, other: Members) -> Members:
    for member in other:
        one.pop(member, None)
    return one


async def combined(session: Session, keys: Sequence[Key], combine: Combine) -> list[bytes]:
    """Combine the sets from the first to the last."""
    found = await cells.read_all(session, keys, SET)
    result: Members = await cells.fold(session, found, lambda _, one: {cell.name[1:]: None for cell in one}, combine)
    return list(result)


async def store_combined(session: Session, target: Key, keys: Sequence[Key], combine: Combine) -> int:
    """Replace the target by the combined sets. Returns its size."""

    async def store(session: Session) -> int:
        result = await combined(session, keys, combine)
        return await cells.replace(session, target, SET, [(member, None) for member in result])

    return await atomically_if_possible(session, [target, *keys], store)
