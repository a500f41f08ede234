"""Lists and sorted sets as queues: take the next element, and put it back if it cannot be delivered.

A list element returns to its place among the others. A member of a sorted set returns with its score, unless it was
added again. If the pop has emptied the key, the key gets its expiry back.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from quorate.core.cells import LIST
from quorate.core.changes import IF_ABSENT
from quorate.core.limits import PUT_BACK_MS_MAX
from quorate.core.record_types import Cells
from quorate.core.sorted_sets import SortedSet
from quorate.core.store import Failure
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.transactions.runner import atomically
from quorate.data.types import cells, expiry, lists, sorted_sets

_RETRY_MS: Final = 200


class Element(NamedTuple):
    """An element at one end of a queue."""

    key: Key
    kind: bytes
    last: bool
    value: bytes
    score: float
    """0 in a list."""
    expiry_ms: int
    """The key's own."""
    name: bytes
    """Of its cell."""
    copies: int
    """How often a list holds this value, the element included."""


async def peek(session: Session, key: Key, kind: bytes, last: bool) -> Element | None:
    """The first or last element of a list or sorted set."""
    found = await session.get(key)
    held = cells.of_type(found, kind)
    if not held:
        return None
    if kind == LIST:
        cell = held[-1 if last else 0]
        score, value, name = 0.0, cell.value, cell.name
        assert isinstance(value, bytes), "elements are assigned"
    else:
        score, value = (max if last else min)(SortedSet(held).entries())
        name = kind + value
    return Element(key, kind, last, value, score, found.own_expiry_ms, name, _copies(held, value))


def _copies(held: Cells, value: bytes) -> int:
    return sum(cell.value == value for cell in held)


async def take(session: Session, element: Element) -> None:
    """Remove what `peek` has found in the same transaction."""
    if element.kind == LIST:
        await lists.pop(session, element.key, 1, left=not element.last)
    else:
        await sorted_sets.remove(session, element.key, [element.value])


async def put_back(session: Session, element: Element, certain: bool = True) -> Failure | None:
    """Undo `take`. Retries for `PUT_BACK_MS_MAX`, and returns the failure if that was not enough.

    After a write with an unknown outcome, also that of `take` (not `certain`), the next attempt first looks for the
    element. If another client has taken it by then, it is delivered twice: a repeated job is better than a lost one.
    """
    key, clock = element.key, session.database.clock
    ends_ms = clock.monotonic_ms() + PUT_BACK_MS_MAX
    copies: int | None = None  # Equal elements that the latest attempt has found.
    copies_before_unknown = None if certain or element.kind != LIST else element.copies - 1

    async def add(session: Session) -> None:
        nonlocal copies
        if 0 < element.expiry_ms <= session.now_ms():
            return
        held = await cells.read(session, key, element.kind)
        copies = _copies(held, element.value)
        if copies_before_unknown is not None and copies > copies_before_unknown:
            return
        if element.kind == LIST:
            await lists.restore(session, key, element.name, element.value, left=not element.last)
        else:
            await sorted_sets.assign(session, key, [(element.score, element.value)], IF_ABSENT)
        if not held and element.expiry_ms >= 0:
            await expiry.change(session, key, element.expiry_ms)

    while True:
        copies = None
        failure = await session.outcome(atomically(session, [key], add))
        if failure is None or failure.kind in ("caller", "wrong type") or clock.monotonic_ms() >= ends_ms:
            return failure
        if failure.kind == "unknown" and copies_before_unknown is None:
            copies_before_unknown = copies
        await session.pause(_RETRY_MS)
