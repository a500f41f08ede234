"""Unions, intersections and differences of sets and sorted sets. Other requests run while large ones are combined."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import Generic, TypeVar

from quorate.core.record_types import Cells
from quorate.data import paged_reads, slices
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.types import cells

V = TypeVar("V")


class Operator(Enum):
    UNION = auto()
    INTERSECTION = auto()
    DIFFERENCE = auto()


class _Fold(Generic[V]):
    """The result up to the key at `place`."""

    def __init__(
        self, operator: Operator, convert: Callable[[int, Cells], dict[bytes, V]], aggregate: Callable[[V, V], V]
    ) -> None:
        self._operator = operator
        self._convert = convert
        self._aggregate = aggregate
        self.place = 0
        self.result: dict[bytes, V] = {}
        self.unmatched: dict[bytes, V] = {}
        """Of an intersection: members of all earlier keys that the present key has not shown yet."""
        self.since_pause = 0

    def take(self, part: Cells) -> None:
        """Combine some members of the present key."""
        result, unmatched, aggregate = self.result, self.unmatched, self._aggregate
        new = self._convert(self.place, part)
        self.since_pause += len(part)
        if not self.place:
            result.update(new)
        elif self._operator is Operator.UNION:
            result |= {name: aggregate(result[name], value) if name in result else value for name, value in new.items()}
        elif self._operator is Operator.INTERSECTION:
            result |= {name: aggregate(unmatched.pop(name), value) for name, value in new.items() if name in unmatched}
        else:
            for name in new:
                result.pop(name, None)


async def combined(
    session: Session,
    keys: Sequence[Key],
    kinds: bytes,
    operator: Operator,
    convert: Callable[[int, Cells], dict[bytes, V]],
    aggregate: Callable[[V, V], V],
) -> list[tuple[bytes, V]]:
    """Combine the keys from the first to the last. `convert` gets the place of a key, and some of its cells."""
    fold = _Fold(operator, convert, aggregate)
    for place, (key, found) in enumerate(zip(keys, await cells.get_all(session, keys, kinds), strict=True)):
        if fold.since_pause > slices.ITEMS_PER_TURN:
            await session.pause()
            fold.since_pause = 0
        fold.place, fold.since_pause = place, fold.since_pause + 1
        if place and operator is Operator.INTERSECTION:
            fold.unmatched, fold.result = fold.result, {}
        await paged_reads.each_part(session, paged_reads.members_in(session, key, found), fold.take)
        await _drain(session, fold.unmatched, lambda _: None)
    items: list[tuple[bytes, V]] = []
    await _drain(session, fold.result, items.extend)
    items.reverse()
    return items


async def _drain(session: Session, held: dict[bytes, V], take: Callable[[list[tuple[bytes, V]]], None]) -> None:
    """Empty `held`, the last item first."""
    while held:
        take([held.popitem() for _ in range(min(len(held), slices.ITEMS_PER_TURN))])
        if held:
            await session.pause()


async def of_names(session: Session, keys: Sequence[Key], kinds: bytes, operator: Operator) -> list[bytes]:
    """As `combined`, without values."""
    items = await combined(
        session, keys, kinds, operator, lambda _, part: {cell.name[1:]: None for cell in part}, lambda one, _: one
    )
    return await slices.mapped(session, items, lambda part: [name for name, _ in part])


async def count_common(session: Session, keys: Sequence[Key], kinds: bytes) -> int:
    """The number of members that all these collections have."""
    return sum(await slices.converted(session, await of_names(session, keys, kinds, Operator.INTERSECTION), len))
