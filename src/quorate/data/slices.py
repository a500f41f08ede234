"""Processes long lists one slice at a time, and lets other requests run between the slices."""

import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final

from quorate.base.limits import ISOLATED_KEYS_MAX
from quorate.base.steps import Divided
from quorate.data.session import Operation, Session
from quorate.data.workspaces.operations import done

ITEMS_PER_STEP: Final = 4_096
"""The size of a slice, for work that takes about a microsecond per item."""


async def run_in_steps[T](session: Session, work: Divided[T]) -> T:
    """Run `work` to its end, with a pause after each step."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            result: T = end.value
            return result
        await session.pause()


async def convert_slices[T, U](
    session: Session, items: list[T], convert: Callable[[list[T]], U], step: int = ITEMS_PER_STEP
) -> list[U]:
    """Apply `convert` to each slice of `items`, and return the results. A long list is emptied slice by slice, because
    freeing all its items in one step would block the event loop too."""
    # A pause makes a leader decline, so it converts the keys and values of the largest atomic read in one step.
    is_cheap_at_leader = step == ITEMS_PER_STEP and session.at_leader
    if len(items) <= (ISOLATED_KEYS_MAX if is_cheap_at_leader else step):
        return [convert(items)]
    parts = []
    items.reverse()
    while items:
        await session.pause()
        parts.append(convert(items[: -step - 1 : -1]))
        del items[-step:]
    return parts


def map_in_steps[T, U](
    session: Session, items: list[T], convert: Callable[[list[T]], Iterable[U]]
) -> Operation[list[U]]:
    """Apply `convert` to each slice like `convert_slices`, and concatenate the results."""
    return done(list(convert(items))) if len(items) <= ITEMS_PER_STEP else _map_slices(session, items, convert)


async def _map_slices[T, U](session: Session, items: list[T], convert: Callable[[list[T]], Iterable[U]]) -> list[U]:
    found: list[U] = []
    await convert_slices(session, items, lambda part: found.extend(convert(part)))
    return found


def collect_in_steps[T](session: Session, items: Iterator[T], step: int = ITEMS_PER_STEP) -> Operation[list[T]]:
    """Build a list from `items`, with a pause after each `step` items."""
    found = list(islice(items, step))
    return done(found) if len(found) < step else _collect_rest(session, found, items, step)


async def _collect_rest[T](session: Session, found: list[T], items: Iterator[T], step: int) -> list[T]:
    part = found
    while len(part) == step:
        await session.pause()
        part = list(islice(items, step))
        found += part
    return found


async def sort_in_steps(session: Session, items: list[Any]) -> list[Any]:
    """Return `items` sorted, with pauses between the steps. If the input list is long, it is emptied in the process."""
    runs = await convert_slices(session, items, sorted)
    return runs[0] if len(runs) == 1 else await collect_in_steps(session, heapq.merge(*runs))
