"""Runs the pure functions of `entries` and `groups` on a key. A function may run several times.

A function that may touch many entries is a generator, and other requests run between its steps.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Final, overload

from quorate.base.errors import StorageError
from quorate.base.failure import Code, CodedError
from quorate.base.limits import COLLECTION_READ_BYTES_MAX
from quorate.base.steps import Divided
from quorate.data import paged_reads, slices
from quorate.data.keys import Key, require_streams
from quorate.data.session import Operation, Session
from quorate.data.transactions.runner import atomically
from quorate.data.types import elements
from quorate.data.types.streams.stored import ID_MAX, Entry, Id, Stream
from quorate.data.workspaces.operations import done, then
from quorate.values.collections.members import READ_TOO_LARGE_ERROR
from quorate.values.elements.elements import STREAM

ENTRIES_PER_STEP: Final = 1_024
_ENTRY_OVERHEAD_BYTES: Final = 32
"""The bytes that each entry counts towards the limit of a read, beyond its fields."""


type StreamFunction[T] = Callable[[Stream], Divided[T] | T]


async def read[T](session: Session, key: Key, function: StreamFunction[T]) -> T:
    require_streams(session.database.store, [key])
    return (await _run_on_stream(session, key, function))[0]


async def _run_on_stream[T](session: Session, key: Key, function: StreamFunction[T]) -> tuple[T, Stream]:
    members = await elements.open_members(session, key, STREAM)
    while True:
        try:
            stream = Stream(members, session.now_ms())
            result = function(stream)
            # Rule out tuples and numbers first. They are the usual results, and `isinstance` is slow for the abstract
            # class `Generator`.
            if not isinstance(result, (tuple, int)) and isinstance(result, Generator):
                return await slices.run_in_steps(session, result), stream
            return result, stream
        except StorageError as error:
            missing = error
        await paged_reads.fetch_missing(session.store, missing)


async def entries(
    session: Session, key: Key, first: Id, last: Id = ID_MAX, limit: int = -1, reverse: bool = False
) -> list[Entry] | None:
    """Read a range of entries, in steps if it is long. Returns None if the stream does not exist."""
    require_streams(session.database.store, [key])
    members = await elements.open_members(session, key, STREAM)
    if not members:
        return None
    stream, found, size_bytes = Stream(members, 0), list[Entry](), 0
    step = min(ENTRIES_PER_STEP, members.chunk_members())
    while True:
        count = step if limit < 0 else min(step, limit - len(found))
        part = await paged_reads.read_fetching_pages(
            session.store, partial(stream.entries, first, last, count, reverse)
        )
        found += part
        if len(part) < step or len(found) == limit:
            return found
        size_bytes += sum([_ENTRY_OVERHEAD_BYTES + sum(map(len, fields)) for _, fields in part])
        if size_bytes > COLLECTION_READ_BYTES_MAX:
            raise CodedError(READ_TOO_LARGE_ERROR, Code.READ_TOO_LARGE)
        first, last = (first, part[-1][0] - 1) if reverse else (part[-1][0] + 1, last)
        await session.pause()


@overload
async def update[T](session: Session, key: Key, function: Callable[[Stream], Divided[T]]) -> T: ...
@overload
async def update[T](session: Session, key: Key, function: StreamFunction[T]) -> T: ...
async def update[T](session: Session, key: Key, function: StreamFunction[T]) -> T:
    """Run `function`, and store its changes atomically."""
    require_streams(session.database.store, [key])
    if session.workspace is not None:
        return await _update(key, function, session)
    return await atomically(session, [key], partial(_update, key, function))


async def _update[T](key: Key, function: StreamFunction[T], session: Session) -> T:
    result, stream = await _run_on_stream(session, key, function)
    return await _store_changes(session, key, result, stream)


def _store_changes[T](session: Session, key: Key, result: T, stream: Stream) -> Operation[T]:
    def on_stored(_: object) -> T:
        session.note(key, stream.effects)
        return result

    changes = stream.changes()
    return then(elements.change(session, key, changes), on_stored) if changes else done(result)


def update_briefly[T](session: Session, key: Key, function: Callable[[Stream], T]) -> Operation[T]:
    """Like `update`, for a function that needs no steps."""
    members = elements.members_at_leader(session, key, STREAM) if session.at_leader else None
    if members is None:
        return update(session, key, function)
    stream = Stream(members, session.now_ms())
    return _store_changes(session, key, function(stream), stream)


async def remove_in_steps(session: Session, key: Key, step: StreamFunction[tuple[int, bool]]) -> int:
    """Repeat `step`, which returns how much it has removed and whether more is left. Returns the total."""
    total, more = 0, True
    while more:
        removed, more = await update(session, key, step)
        total += removed
        if more:
            session.progress = "only some entries were removed; repeat the command to remove the rest"
            await session.pause()
    return total
