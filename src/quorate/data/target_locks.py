"""Locks an always-writable key at its coordinator, for a command that reads the key and then stores a result in it."""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate.base.admission.limit import never_gives_up
from quorate.base.failure import Failure
from quorate.data.keys import Key
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Operation, Session
from quorate.dynamo.requests import PutResult
from quorate.values.elements.changes import LOCK_TARGET, RELEASE, Change
from quorate.values.requests import ChangeElements

_RETRY_DELAY_MS: Final = 100
_LOCK_UNANSWERED_ERROR: Final = "a key's coordinator did not answer, and nothing was written; try again"
_WRITTEN_CONCURRENTLY: Final = Failure("unknown", "another …STORE command may have written the key at the same time")


async def with_lock[T](session: Session, key: Key, body: Callable[[Session], Operation[T]], ends_ms: float) -> T:
    """Lock `key`, and run `body`, which reads and then writes it. Waits for the lock until about `ends_ms`.

    If the lock has expired, the write fails. The lock is granted without a majority or other regions, so it cannot
    exclude every writer. The write must therefore be able to merge with concurrent writes.
    """
    session.adjust(lock_token=int(session.database.random() * 2**53) or 1)
    try:
        await acquire(session, key, ends_ms)
        result = await body(session)
    except Exception:
        await _release(session, key)
        raise
    if not await _release(session, key) and session.has_written:
        session.progress = "the result is stored"
        raise Failed(_WRITTEN_CONCURRENTLY)
    return result


async def acquire(session: Session, key: Key, ends_ms: float = 0) -> None:
    """Take or renew the session's lock on `key`. If the lock had expired, others may have written the key since."""
    while isinstance(answer := await _send(session, key, LOCK_TARGET), Failure):
        if answer.kind == "unknown":
            raise Failed(replace(answer, kind="unavailable", message=_LOCK_UNANSWERED_ERROR, code=None))
        if answer.kind != "overloaded" or session.database.clock.monotonic_ms() >= ends_ms or not session.connected:
            raise Failed(answer)
        await session.pause(answer.retry_after_ms or _RETRY_DELAY_MS)


async def _release(session: Session, key: Key) -> bool:
    """Release the session's lock. Returns False if it had expired."""
    answer = await _send(session, key, RELEASE)
    session.adjust(lock_token=0)
    return isinstance(answer, PutResult) and bool(answer.outcomes[0])


async def _send(session: Session, key: Key, action: int) -> PutResult | Failure:
    """Send a lock request. It uses a separate session, because it does not count as a write of the command."""
    apart = session.fork()
    apart.adjust(lock_token=0)
    if action == RELEASE:
        apart.gave_up = never_gives_up
    request = ChangeElements(*key, (Change(action, b"", session.settings.lock_token),))
    return await outcome_of(apart, apart.put(request))
