"""Work on long lists, a slice in each turn of the event loop."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final, TypeVar

from quorate.base.steps import Divided
from quorate.data.session import Session

T = TypeVar("T")
U = TypeVar("U")

ITEMS_PER_TURN: Final = 4_096
"""For work of about a microsecond on each."""


async def stepped(session: Session, work: Divided[T]) -> T:
    """The result of `work`, with a pause after each step."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            result: T = end.value
            return result
        await session.pause()


async def converted(
    session: Session, items: list[T], convert: Callable[[list[T]], U], step: int = ITEMS_PER_TURN
) -> list[U]:
    """`convert` of each slice. A long list is emptied on the way, because freeing its items takes time too."""
    if len(items) <= step:
        return [convert(items)]
    parts = []
    items.reverse()
    while items:
        await session.pause()
        parts.append(convert(items[: -step - 1 : -1]))
        del items[-step:]
    return parts


async def mapped(session: Session, items: list[T], convert: Callable[[list[T]], Iterable[U]]) -> list[U]:
    """As `converted`, with the results of all slices in one list."""
    if len(items) <= ITEMS_PER_TURN:
        return list(convert(items))
    found: list[U] = []
    await converted(session, items, lambda part: found.extend(convert(part)))
    return found


async def collected(session: Session, items: Iterator[T], step: int = ITEMS_PER_TURN) -> list[T]:
    """`list(items)`"""
    found = part = list(islice(items, step))
    while len(part) == step:
        await session.pause()
        part = list(islice(items, step))
        found += part
    return found


async def in_order(session: Session, items: list[Any]) -> list[Any]:
    """`sorted(items)`. A long list is emptied."""
    runs = await converted(session, items, sorted)
    return runs[0] if len(runs) == 1 else await collected(session, heapq.merge(*runs))
