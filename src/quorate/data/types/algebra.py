"""Unions, intersections and differences of sets and sorted sets. Other requests run while large ones are combined."""

from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from functools import partial
from itertools import chain
from typing import Final

from quorate.base.errors import CallerError
from quorate.base.limits import COMMAND_BYTES_MAX
from quorate.data import paged_reads, slices
from quorate.data.keys import Key, refuse_during_conversion
from quorate.data.session import Operation, Session, size_of
from quorate.data.transactions.runner import atomically, atomically_if_possible
from quorate.data.types import elements, in_place
from quorate.dynamo.requests import GetResult
from quorate.storage.element_types import Elements
from quorate.values.collections.members import Members
from quorate.values.pages import layout

ReadEarlier = Mapping[Key, list[Elements]]
"""Maps each key that has been read already to its members, in chunks."""
NONE_READ: Final[ReadEarlier] = {}


_LOOKUP_COST: Final = 8
"""Looking up one member by name costs about as much as reading this many members in order."""
_COUNTED_PER_STEP: Final = 256
"""How many members `count_common` examines between two pauses."""
_KEYS_PER_STEP: Final = 8


class Operator(Enum):
    UNION = auto()
    INTERSECTION = auto()
    DIFFERENCE = auto()


class _Accumulator[V]:
    """Accumulates the result, one key after another. `place` is the index of the current key."""

    def __init__(
        self, operator: Operator, convert: Callable[[int, Elements], dict[bytes, V]], aggregate: Callable[[V, V], V]
    ) -> None:
        self._operator = operator
        self._convert = convert
        self._aggregate = aggregate
        self.place = 0
        self.result: dict[bytes, V] = {}
        self.unmatched: dict[bytes, V] = {}
        """During an intersection, the members of all earlier keys that have not been found in the current key yet."""
        self.members_since_pause = 0

    def add_chunk(self, part: Elements) -> None:
        """Combine a chunk of the current key's members with the result."""
        result, unmatched, aggregate = self.result, self.unmatched, self._aggregate
        new = self._convert(self.place, part)
        self.members_since_pause += len(part)
        if not self.place:
            result.update(new)
        elif self._operator is Operator.UNION:
            result |= {name: aggregate(result[name], value) if name in result else value for name, value in new.items()}
        elif self._operator is Operator.INTERSECTION:
            result |= {name: aggregate(unmatched.pop(name), value) for name, value in new.items() if name in unmatched}
        else:
            for name in new:
                result.pop(name, None)


async def combine_keys[V](
    session: Session,
    keys: Sequence[Key],
    kinds: bytes,
    operator: Operator,
    convert: Callable[[int, Elements], dict[bytes, V]],
    aggregate: Callable[[V, V], V],
    earlier: ReadEarlier = NONE_READ,
) -> list[tuple[bytes, V]]:
    """Combine the keys from first to last. `convert` maps a key's index and a chunk of its members to their values."""
    fold = _Accumulator(operator, convert, aggregate)
    unread = [key for key in keys if key not in earlier]
    found = dict(zip(unread, await elements.get_all(session, unread, kinds), strict=True))
    earlier = {**earlier, **await _read_relevant_members(session, keys, found, operator)}
    _check_size([one for key, one in found.items() if key not in earlier])
    for place, key in enumerate(keys):
        if fold.members_since_pause > slices.ITEMS_PER_STEP:
            await session.pause()
            fold.members_since_pause = 0
        fold.place, fold.members_since_pause = place, fold.members_since_pause + 1
        if place and operator is Operator.INTERSECTION:
            fold.unmatched, fold.result = fold.result, {}
        if key not in earlier:
            await paged_reads.for_each_chunk(session, paged_reads.members_in(session, key, found[key]), fold.add_chunk)
        for part in earlier.get(key, ()):
            fold.add_chunk(part)
            await session.pause()
        await _drain_in_steps(session, fold.unmatched, lambda _: None)
    items: list[tuple[bytes, V]] = []
    await _drain_in_steps(session, fold.result, items.extend)
    items.reverse()
    return items


async def _read_relevant_members(
    session: Session, keys: Sequence[Key], found: dict[Key, GetResult], operator: Operator
) -> ReadEarlier:
    """Read from the large keys only those members that can affect the result.

    These are the members of the smallest key in an intersection, and those of the first key in a difference.
    """
    if operator is Operator.UNION or not found:
        return NONE_READ
    small = (
        keys[0] if operator is Operator.DIFFERENCE else min(found, key=lambda key: _estimate_member_count(found[key]))
    )
    if small not in found:
        return NONE_READ
    least = _LOOKUP_COST * _estimate_member_count(found[small])
    large = [
        key for key, one in found.items() if paged_reads.size_in_pages(one) and _estimate_member_count(one) > least
    ]
    parts: dict[Key, list[Elements]] = {key: [] for key in large}
    if not large:
        return parts
    parts[small], size_bytes = [], 0
    await paged_reads.for_each_chunk(session, paged_reads.members_in(session, small, found[small]), parts[small].append)
    for key in large:
        members = paged_reads.members_in(session, key, found[key])
        for part in parts[small]:
            parts[key].append(await _elements_also_in(session, found[key], members, part))
            size_bytes += layout.size_of(parts[key][-1])
            if size_bytes > COMMAND_BYTES_MAX:
                raise CallerError(elements.TOO_LARGE)
            await session.pause()
    return parts


async def _elements_also_in(session: Session, found: GetResult, members: Members, part: Elements) -> Elements:
    """Look up the members of `part` in the collection `members`, and return the elements found there. `part` may come
    from another type of collection."""
    kind = b"" if found.collection is None else found.collection.elements[0].name[:1]
    names = [kind + name[1:] for name in dict.fromkeys([element.name for element in part])]
    return tuple(chain.from_iterable(await elements.look_up_members_in(session, members, names)))


def _estimate_member_count(found: GetResult) -> int:
    """Estimate the number of members without reading a page."""
    if found.collection is None:
        return 0
    stored = found.collection.elements
    return layout.paged_in(stored[0]).count if found.collection.is_paged else len(stored)


def _check_size(results: Sequence[GetResult]) -> None:
    if sum([size_of(found) + paged_reads.size_in_pages(found) for found in results]) > COMMAND_BYTES_MAX:
        raise CallerError(elements.TOO_LARGE)


async def store(
    session: Session,
    target: Key,
    keys: Sequence[Key],
    kinds: bytes,
    body: Callable[[Session, ReadEarlier], Operation[int]],
) -> int:
    """Run `body`, which combines `keys` and replaces the target.

    A `conflicts=none` target that is also a source must be read and written in one transaction. Sources in
    always-writable buckets cannot join that transaction, so they are read first.
    """
    outside = [key for key in dict.fromkeys(keys) if not session.is_consensus_key(key)]
    if not outside or target in outside or target not in keys:
        return await atomically_if_possible(session, [target, *keys], lambda inside: body(inside, NONE_READ))
    earlier = await _read_in_chunks(session, outside, await elements.get_all(session, outside, kinds))
    inside_keys = [key for key in keys if key not in earlier]
    return await atomically(session, inside_keys, lambda inside: body(inside, earlier))


async def _read_in_chunks(session: Session, keys: Sequence[Key], results: Sequence[GetResult]) -> ReadEarlier:
    _check_size(results)
    parts: dict[Key, list[Elements]] = {key: [] for key in keys}
    for key, found in zip(keys, results, strict=True):
        await paged_reads.for_each_chunk(session, paged_reads.members_in(session, key, found), parts[key].append)
    return parts


class InPlaceCombination[V]:
    """A union, intersection or difference that is stored into one of its source `keys` (see `in_place`). `V` is the
    type of a member's value."""

    def __init__(self, session: Session, target: Key, keys: Sequence[Key], operator: Operator) -> None:
        refuse_during_conversion(session.store, keys)
        self.session = session
        self.target = target
        self.keys = keys
        self.others = [place for place, key in enumerate(keys) if key != target]
        """The indexes of the `keys` that are not the target."""
        self.operator = operator

    async def combine_others(self, operator: Operator) -> list[tuple[bytes, V]]:
        """Combine all keys except the target."""
        raise NotImplementedError

    async def combine_all(self, earlier: ReadEarlier) -> list[elements.Member]:
        """Combine all keys, which gives the result of the command."""
        raise NotImplementedError

    def merge(self, edit: in_place.Edit, member: bytes, own: Elements, value: V) -> None:
        """Add to `edit` the change for a `member` that the other keys have. `value` is the member's combined value in
        those keys, and `own` are its versions in the target."""
        raise NotImplementedError

    def keep(self, edit: in_place.Edit, member: bytes) -> None:
        """Add to `edit` the change, if any, for a member that only the target has."""

    async def edit(self, found: GetResult) -> in_place.Edit | None:
        if self.operator is Operator.DIFFERENCE and self.target in self.keys[1:]:
            return None
        operator, edit, others = self.operator if self.others else Operator.UNION, in_place.Edit(), dict[bytes, V]()
        items = await self.combine_others(Operator.UNION if operator is Operator.DIFFERENCE else operator)
        await slices.convert_slices(self.session, items, others.update)

        def stays(own: Elements) -> bool:
            member = own[0].name[1:]
            if member not in others:
                if operator is Operator.UNION:
                    self.keep(edit, member)
                return operator is not Operator.INTERSECTION
            if operator is not Operator.DIFFERENCE:
                self.merge(edit, member, own, others.pop(member))
            return operator is not Operator.DIFFERENCE

        def add(new: list[tuple[bytes, V]]) -> None:
            for member, value in new if operator is Operator.UNION and edit.is_possible else ():
                edit.size += 1
                self.merge(edit, member, (), value)

        await edit.visit(self.session, self.target, found, stays)
        await _drain_in_steps(self.session, others, add)
        return edit

    async def result(self, found: GetResult) -> list[elements.Member]:
        return await self.combine_all(await _read_in_chunks(self.session, [self.target], [found]))


async def _drain_in_steps[V](
    session: Session, held: dict[bytes, V], take: Callable[[list[tuple[bytes, V]]], None]
) -> None:
    """Empty `held`, starting with its last item, and pass the items to `take` in chunks."""
    while held:
        take([held.popitem() for _ in range(min(len(held), slices.ITEMS_PER_STEP))])
        if held:
            await session.pause()


async def combine_names(
    session: Session, keys: Sequence[Key], kinds: bytes, operator: Operator, earlier: ReadEarlier = NONE_READ
) -> list[bytes]:
    """Combine the keys like `combine_keys`, but return only the members' names."""

    def names_in(_: int, part: Elements) -> dict[bytes, None]:
        return {element.name[1:]: None for element in part}

    items = await combine_keys(session, keys, kinds, operator, names_in, lambda one, _: one, earlier)
    return await slices.map_in_steps(session, items, lambda part: [name for name, _ in part])


async def count_common(session: Session, keys: Sequence[Key], kinds: bytes, limit: int) -> int:
    """Count the members that all these collections have. It stops at `limit`, unless that is 0."""
    found = dict(zip(keys, await elements.get_all(session, keys, kinds), strict=True))
    members = {key: paged_reads.members_in(session, key, one) for key, one in found.items()}
    small, *others = sorted(found, key=lambda key: _estimate_member_count(found[key]))
    size, count = await paged_reads.read_fetching_pages(session.store, partial(len, members[small])), 0
    if not others:
        return min(size, limit or size)
    step = min(_COUNTED_PER_STEP, members[small].chunk_members())
    for begin in range(0, size, step):
        if begin:
            await session.pause()
        part = await paged_reads.read_fetching_pages(session.store, partial(members[small].slice, begin, begin + step))
        for place, key in enumerate(others, 1):
            if part:
                part = await _elements_also_in(session, found[key], members[key], part)
            if part and not place % _KEYS_PER_STEP:
                await session.pause()
        count += len({element.name for element in part})
        if 0 < limit <= count:
            return limit
    return count
