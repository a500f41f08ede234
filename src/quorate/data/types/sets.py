"""Sets. Each member merges separately: if one client adds it while another removes it, it stays."""

from collections.abc import Iterable, Sequence, Set
from itertools import repeat

from quorate.base.limits import CHANGES_PER_STEP_MAX
from quorate.data import moves, slices
from quorate.data.keys import Key, check_element_name
from quorate.data.session import Operation, Session
from quorate.data.types import algebra, elements, in_place, pops
from quorate.data.workspaces.operations import then
from quorate.storage.element_types import Elements, ElementValue
from quorate.values.collections.members import Members
from quorate.values.elements.changes import ASSIGN, Change
from quorate.values.elements.elements import SET, values


def members(session: Session, key: Key) -> Operation[list[bytes]]:
    return elements.read(session, key, SET, lambda part: [member for member, _ in values(part)])


def add(session: Session, key: Key, members: Iterable[bytes]) -> Operation[int]:
    """Add members, and return how many of them are new."""
    return then(elements.assign(session, key, SET, zip(members, repeat(None))), elements.count_added)


async def pop(session: Session, key: Key, count: int) -> list[bytes]:
    """Remove up to `count` random members."""

    async def choose_many(session: Session, most: int) -> list[tuple[bytes, bytes]]:
        found = await elements.random_members(session, key, SET, most, before_write=True)
        return await slices.map_in_steps(session, found, lambda part: [(SET + member, member) for member, _ in part])

    if count > CHANGES_PER_STEP_MAX:
        return await pops.take_many(session, key, count, choose_many)

    def chooser(session: Session) -> pops.Choose[bytes]:
        sample = elements.make_sampler(session)

        def choose(found: Members, taken: Set[bytes]) -> dict[bytes, bytes]:
            names = [member[0].name for member in sample(found, count + len(taken))]
            return {name: name[1:] for name in [name for name in names if name not in taken][:count]}

        return choose

    return await pops.take(session, key, SET, chooser)


async def move(session: Session, source: Key, target: Key, member: bytes) -> bool:
    """Move a member to another set, and return whether the source had it."""
    check_element_name(len(member))
    return await moves.run(
        session, source, target, moves.SMOVE_NEEDS, lambda inside: _move(inside, source, target, member)
    )


async def _move(session: Session, source: Key, target: Key, member: bytes) -> bool:
    exists, found = await elements.look(session, source, SET, lambda one: (bool(one), one.named(SET + member)), True)
    if not exists:
        return False
    present = bool(found)
    if not present or source == target:
        # A target of another type is an error, even if nothing moves.
        elements.check_type(await session.get_before_write(target), SET)
        return present
    await add(session, target, [member])
    await elements.remove(session, source, SET, [member])
    return True


async def store_combined(session: Session, target: Key, keys: Sequence[Key], operator: algebra.Operator) -> int:
    """Replace the target by the combined sets. Returns its size."""
    if target in keys and session.coordinates_edits(target):
        return await in_place.store(session, target, SET, SET, _SetsInPlace(session, target, keys, operator))

    async def store(session: Session, earlier: algebra.ReadEarlier) -> int:
        return await elements.replace(session, target, SET, await _combine_sets(session, keys, operator, earlier))

    return await algebra.store(session, target, keys, SET, store)


async def _combine_sets(
    session: Session, keys: Sequence[Key], operator: algebra.Operator, earlier: algebra.ReadEarlier
) -> list[elements.Member]:
    names = await algebra.combine_names(session, keys, SET, operator, earlier)
    return await slices.map_in_steps(session, names, lambda part: [(one, None) for one in part])


class _SetsInPlace(algebra.InPlaceCombination[ElementValue]):
    async def combine_others(self, operator: algebra.Operator) -> list[elements.Member]:
        return await _combine_sets(self.session, [self.keys[at] for at in self.others], operator, algebra.NONE_READ)

    async def combine_all(self, earlier: algebra.ReadEarlier) -> list[elements.Member]:
        return await _combine_sets(self.session, self.keys, self.operator, earlier)

    def merge(self, edit: in_place.Edit, member: bytes, own: Elements, value: ElementValue) -> None:
        # Add the member even if the target already has it, because the target may expire before the write.
        if self.operator is algebra.Operator.UNION:
            edit.add(Change(ASSIGN, SET + member))
