"""Transactions that need no workspace: they only read their keys (MGET), or only overwrite them (MSET, DEL).

They hold no values that the command does not return, and overwriting does not conflict with other writes.

Where they cannot be atomic, they go key by key, and a failure after the first write is reported as unknown: at feature
level 1, with a key of an always-writable bucket, and with more than `ATOMIC_COMMAND_KEYS_MAX` keys.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from msgspec.structs import replace

from quorate.core.changes import IF_UNCHANGED
from quorate.core.limits import ATOMIC_COMMAND_KEYS_MAX
from quorate.core.record import Context
from quorate.core.store import Failure, GetResult, PutRequest
from quorate.core.users import EVERYTHING
from quorate.data.fan_out import for_each
from quorate.data.keys import Key, require_lasting_kind, require_writable
from quorate.data.rights import Need, require
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions.attempts import Attempts

T = TypeVar("T")


async def read_all(session: Session, keys: Sequence[Key], take: Callable[[Key, GetResult], None]) -> None:
    """Call `take` with what each key holds. After a retry, the last call for a key counts."""
    keys = list(dict.fromkeys(keys))
    if not _can_be_atomic(session, keys):

        async def read_alone(key: Key) -> None:
            take(key, await session.get(key))

        await for_each(session, keys, read_alone)
        return
    seen: dict[Key, Context] = {}

    async def attempt(inner: Session, attempts: Attempts) -> bool | None:
        async def read(key: Key) -> None:
            found = await attempts.read(key, len(keys))
            seen[key] = found.context
            take(key, found)

        await for_each(inner, keys, read)
        return await attempts.are_unchanged(seen) or None

    await _until_done(session, keys, Need.READ, attempt)


async def write_all(session: Session, writes: Sequence[PutRequest]) -> int:
    """Do unconditional puts of different keys. If they are `DELETE` changes, returns how many keys existed."""
    keys = [(write.bucket, write.key) for write in writes]
    if not _can_be_atomic(session, keys):
        if 1 < len(keys) <= ATOMIC_COMMAND_KEYS_MAX:
            require_lasting_kind(session.store, keys)
        if len(keys) > 1 and session.workspace is None:
            require_writable(session.store, keys)

        async def write_alone(write: PutRequest) -> bool:
            session.hold(-len(write.value))  # The put counts it from here on.
            return (await session.put(write)).outcomes == (1,)

        return sum(await for_each(session, writes, write_alone))
    primary = keys.index(min(keys))

    async def attempt(inner: Session, attempts: Attempts) -> int | None:
        async def version(key: Key) -> tuple[Context, bool]:
            found = await attempts.read(key, len(keys))
            return found.context, found.found

        # Only the primary needs a version. After a lost race, reading the others reserves them.
        wanted = sorted(keys) if attempts.lost_races else [keys[primary]]
        context, existed = (await for_each(inner, wanted, version))[0]
        puts = list(writes)
        puts[primary] = replace(puts[primary], context=context, condition=IF_UNCHANGED)
        result = await attempts.write_all(puts, {})
        return existed + result.outcomes.count((1,)) if result.done else None

    existed = await _until_done(session, keys, Need.WRITE, attempt)
    session.has_written = True
    return existed


def _can_be_atomic(session: Session, keys: Sequence[Key]) -> bool:
    """Inside a transaction, going key by key is atomic already."""
    return 1 < len(keys) <= ATOMIC_COMMAND_KEYS_MAX and session.workspace is None and session.spans(keys)


async def _until_done(
    session: Session, keys: Sequence[Key], need: Need, attempt: Callable[[Session, Attempts], Operation[T | None]]
) -> T:
    for bucket in dict.fromkeys([bucket for bucket, _ in keys]):
        require(session.account, need, bucket)
    inner = session.fork()
    inner.account = EVERYTHING
    attempts = Attempts(inner, session.database.clock.monotonic_ms(), guesses=need is Need.WRITE)

    async def repeat() -> T:
        while True:
            attempts.begin()
            result = await attempt(inner, attempts)
            if result is not None:
                return result
            await attempts.lose_race()

    outcome = await inner.outcome(repeat())
    attempts.end()
    session.store.count("transaction_aborts" if isinstance(outcome, Failure) else "transaction_commits")
    if isinstance(outcome, Failure):
        raise Failed(outcome)
    return outcome
