"""Runs the pure functions of `entries` and `groups` on a key. A function may run several times."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from quorate.core.cells import STREAM
from quorate.core.changes import Change
from quorate.core.pages.members import Members
from quorate.data.keys import Key, require_streams
from quorate.data.session import Session
from quorate.data.transactions.runner import atomically
from quorate.data.types import cells
from quorate.data.types.streams.stored import Stream

T = TypeVar("T")


async def read(session: Session, key: Key, function: Callable[[Stream], T]) -> T:
    require_streams(session.database.store, [key])
    return await cells.look(session, key, STREAM, lambda members: function(Stream(members, session.now_ms())))


async def update(session: Session, key: Key, function: Callable[[Stream], T]) -> T:
    """Run `function`, and store its changes atomically."""

    async def body(inside: Session) -> T:
        def run(members: Members) -> tuple[T, list[Change]]:
            stream = Stream(members, inside.now_ms())
            return function(stream), stream.changes()

        result, changes = await cells.look(inside, key, STREAM, run)
        if changes:
            await cells.change(inside, key, changes)
        return result

    require_streams(session.database.store, [key])
    return await atomically(session, [key], body)


async def remove_in_steps(session: Session, key: Key, step: Callable[[Stream], tuple[int, bool]]) -> int:
    """Repeat a `step` that gives how much it has removed, and whether more is left. Returns the sum."""
    total, more = 0, True
    while more:
        removed, more = await update(session, key, step)
        total += removed
        if more:
            session.progress = "a part was removed; repeat the command to remove the rest"
            await session.pause()
    return total
