"""Moves a value, or some members, from one key to another.

In `conflicts=none` buckets a move is a transaction. Elsewhere it writes the target first, and then removes only the
versions of the source that it has read. So a failure or race can leave a duplicate, but loses nothing. A lock on both
keys keeps two moves of the same value from both succeeding.

Other regions can receive the two writes in any order. So they must store the target before the source is removed, and a
move is refused while a region is unreachable.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from quorate.base import steps
from quorate.base.admission.limit import never_gives_up
from quorate.base.failure import Code, Failure
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.data.keys import Key, refuse_during_conversion, require_writable
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Operation, Session, raise_if_failure
from quorate.data.transactions.runner import atomically_if_possible
from quorate.dynamo.requests import GetResult, PutResult
from quorate.storage.element_types import Elements
from quorate.values.crdt import seen
from quorate.values.elements.changes import LOCK_SOURCE, LOCK_TARGET, RELEASE, REMOVE_SEEN, WITHDRAW, Change
from quorate.values.elements.elements import COUNTER
from quorate.values.expiry.fields import assignments
from quorate.values.pages.adoption import Adoption
from quorate.values.requests import PutRequest

_RETRY_DELAY_MS: Final = 100
_LOCK_UNANSWERED_ERROR: Final = "a key's coordinator did not answer, and nothing was written; try again"
_MAYBE_IN_BOTH_KEYS_ERROR: Final = "the value was copied, but may still be in the old key; read both keys"
_IN_BOTH_KEYS_ERROR: Final = "the value was copied, and is still in the old key too"
_TAKEN_CONCURRENTLY: Final = Failure("unknown", "another client may have taken the same value")
_WRITTEN_CONCURRENTLY: Final = Failure(
    "unknown", "another …STORE command or move may have written the key at the same time"
)


async def run[T](session: Session, source: Key, target: Key, body: Callable[[Session], Operation[T]]) -> T:
    """Run a move, in a transaction or under locks. `body` calls `begin`, writes the target, and then calls `remove` or
    `remove_large`."""
    if session.workspace or source == target or session.spans([source, target]):
        return await atomically_if_possible(session, [source, target], body)
    refuse_during_conversion(session.store, [source, target])
    require_writable(session.store, [source, target])
    end_exemption = session.store.quotas.begin_move(source, target)
    try:
        return await _with_locks(session, source, [source, target], body)
    finally:
        end_exemption()


async def with_lock[T](session: Session, key: Key, body: Callable[[Session], Operation[T]], ends_ms: float) -> T:
    """Lock `key`, and run `body`, which reads and then writes it. Waits for the lock until about `ends_ms`.

    If the lock has expired, the write fails. The lock is granted without a majority or other regions, so it cannot
    exclude every writer. The write must therefore be able to merge with concurrent writes.
    """
    token = _new_lock_token(session)
    session.adjust(lock_token=token)
    try:
        await lock_target(session, key, ends_ms)
        result = await body(session)
    except Exception:
        await _release_locks(session, [key], token)
        raise
    if not await _release_locks(session, [key], token) and session.has_written:
        session.progress = "the result is stored"
        raise Failed(_WRITTEN_CONCURRENTLY)
    return result


async def lock_target(session: Session, key: Key, ends_ms: float = 0) -> None:
    """Take or renew the session's lock on `key`. If the lock had expired, others may have written the key since."""
    await _acquire_lock(session, key, Change(LOCK_TARGET, b"", session.settings.lock_token), ends_ms)


def _new_lock_token(session: Session) -> int:
    return int(session.database.random() * 2**53) or 1


async def _with_locks[T](session: Session, source: Key, keys: list[Key], body: Callable[[Session], Operation[T]]) -> T:
    token = _new_lock_token(session)
    asked: list[Key] = []
    try:
        for key in sorted(keys):  # All moves lock their keys in the same order, to avoid deadlocks.
            asked.append(key)
            request = Change(LOCK_SOURCE if key == source else LOCK_TARGET, b"", token)
            answer = await _acquire_lock(session, key, request)
            if key == source and session.coordinates_edits(key):
                session.adjust(locked_source=(key, answer.context.clock))
        result = await body(session)
    except Exception:
        await _release_locks(session, asked, token)
        raise
    lasted = await _release_locks(session, asked, token)
    if source not in lasted and session.has_written:
        session.progress = "the value was moved"
        raise Failed(_TAKEN_CONCURRENTLY)
    return result


async def _acquire_lock(session: Session, key: Key, request: Change, ends_ms: float = 0) -> PutResult:
    while isinstance(answer := await _send_lock_request(session, key, request), Failure):
        if answer.kind == "unknown":
            raise Failed(replace(answer, kind="unavailable", message=_LOCK_UNANSWERED_ERROR, code=None))
        if answer.kind != "overloaded" or session.database.clock.monotonic_ms() >= ends_ms or not session.connected:
            raise Failed(answer)
        await session.pause(answer.retry_after_ms or _RETRY_DELAY_MS)
    return answer


async def _send_lock_request(session: Session, key: Key, change: Change) -> PutResult | Failure:
    """Send a lock request. It uses a separate session, because it does not count as a write of the command."""
    apart = session.fork()
    apart.adjust(lock_token=0)
    if change.action == RELEASE:
        apart.gave_up = never_gives_up
    return await outcome_of(apart, apart.put(PutRequest(*key, changes=(change,))))


async def _release_locks(session: Session, keys: list[Key], token: int) -> list[Key]:
    """Release the locks, and return the keys whose locks had not expired."""
    session.adjust(locked_source=None, lock_token=0)
    answers = {key: await _send_lock_request(session, key, Change(RELEASE, b"", token)) for key in reversed(keys)}
    return [key for key, answer in answers.items() if isinstance(answer, PutResult) and answer.outcomes[0]]


def begin(session: Session, source: Key, target: Key) -> None:
    """Prepare a move. Raises `Failed` if another region must store the target key, but is unreachable."""
    copy = raise_if_failure(session.store.begin_move(source, target))
    session.adjust(move_target=None if copy is None else (target, copy))


async def remove(session: Session, source: Key, read: GetResult | Elements) -> None:
    """Remove from the source the value or members in `read`, the result of an earlier read. Later writes stay."""
    await _wait_for_other_regions(session)
    await _remove(session, source, read)


async def _wait_for_other_regions(session: Session, patience_ms: int = 0) -> None:
    """Wait until other regions have stored the target. Otherwise the removal could reach a region first, and an outage
    would lose the value.

    It retries for `patience_ms`. A region keeps the pages that it has received, so each attempt makes progress.
    """
    session.progress = _MAYBE_IN_BOTH_KEYS_ERROR
    if session.settings.move_target is None:
        return
    _, copy = session.settings.move_target
    session.adjust(move_target=None)
    clock = session.database.clock
    ends_ms = clock.monotonic_ms() + min(patience_ms, session.left_ms() or patience_ms)
    while (failure := await steps.Wait[Failure | None](partial(copy.store, session.left_ms()))) is not None:
        if clock.monotonic_ms() + _RETRY_DELAY_MS >= ends_ms or not session.connected:
            session.progress = _IN_BOTH_KEYS_ERROR
            raise Failed(failure)
        await session.pause(_RETRY_DELAY_MS)


async def _remove(session: Session, source: Key, read: GetResult | Elements) -> None:
    if isinstance(read, GetResult) and read.collection is not None:
        read = read.collection.elements
    by_version = not session.is_register(source)
    try:
        result = await session.put(
            PutRequest(*source, changes=_removals_by_version(read) if by_version else _removals_by_value(read))
        )
    except Failed as error:
        # A wrong type means that the source was replaced, so nothing is left to remove.
        if error.failure.kind != "wrong type":
            raise
        return
    if session.is_register(source) and not all(result.outcomes):
        # The source has changed, and its new value may have been computed from the one that was copied. So the move
        # must not report success.
        raise Failed(_TAKEN_CONCURRENTLY)


async def remove_large(
    session: Session,
    source: Key,
    read: GetResult,
    elements: Callable[[int, int], Operation[Elements]],
    step: int,
) -> None:
    """Remove a large collection from the source of a move, after it was copied. Anything written since stays.

    A single write removes it if the key is unchanged since the get that returned `read`. Otherwise each write removes
    `step` members.
    """
    await _wait_for_other_regions(session, REQUEST_TIMEOUT_MAX_MS)
    try:
        await session.put(PutRequest(*source, changes=Adoption(seen=read.context.clock).changes()))
    except Failed as error:
        if error.failure.code is not Code.KEY_CHANGED:
            raise
        begin = 0
        while part := await elements(begin, begin + step):
            await _remove(session, source, part)
            await session.pause()
            begin += step


def _removals_by_version(read: GetResult | Elements) -> tuple[Change, ...]:
    if isinstance(read, GetResult):
        return (Change(REMOVE_SEEN, COUNTER, seen.of_string(read.context, read.siblings)),)
    by_name = groupby(read, attrgetter("name"))
    return tuple([Change(REMOVE_SEEN, name, seen.encode_element_versions(elements)) for name, elements in by_name])


def _removals_by_value(read: GetResult | Elements) -> tuple[Change, ...]:
    """Build removals that match by value, because a `conflicts=none` key cannot record which versions were removed."""
    if isinstance(read, GetResult):
        return (Change(WITHDRAW, COUNTER, read.siblings[-1].value),)
    return tuple([Change(WITHDRAW, one.name, one.value) for one in assignments(read)])
