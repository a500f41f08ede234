"""A first attempt at a small transaction, without the runner's commit groups and workspace.

It suits a caller that computes whole new values from the old ones, such as an update of an item. With one key, the
commit is one conditional put. The attempt reads and commits as the runner does (`attempts`), so it gives the same
guarantees. If it meets another writer, it does nothing, and the caller runs an ordinary transaction.
"""

from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.data import events
from quorate.data.fan_out import for_each
from quorate.data.keys import Key
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions.attempts import Attempts
from quorate.dynamo.requests import GetResult
from quorate.metadata.users import ADMIN_ACCOUNT
from quorate.values.elements.changes import IF_UNCHANGED
from quorate.values.requests import DataWrite

Plan = Callable[[list[GetResult]], Operation[list[DataWrite] | None]]
"""Takes the values of the keys, which may be outdated. Returns the puts to commit, or None to give up."""


async def commit_if_uncontended(session: Session, keys: Sequence[Key], plan: Plan) -> bool:
    """Read `keys`, and commit the puts of `plan` if no key has changed. True if the values that `plan` got were
    current, even if it returned no puts. False if nothing was done. The caller must have checked the user's rights."""
    database = session.database
    is_contended = bool(database.contended) and any(map(database.is_contended, keys))
    if is_contended or _needs_workspace(session) or not database.locks.try_acquire(keys):
        return False
    inner = session.fork()
    inner.account = ADMIN_ACCOUNT
    attempts = Attempts(inner, database.clock.monotonic_ms(), speculates=True)
    try:
        outcome = await outcome_of(inner, _attempt(session, inner, attempts, keys, plan))
    except Exception:  # A bug must not leave the keys locked.
        database.locks.release(keys)
        raise
    database.locks.release(keys)
    if isinstance(outcome, Failure):
        if attempts.in_doubt is not None:
            attempts.in_doubt.close()
        database.store.count("transaction_aborts")
        raise Failed(outcome)
    if outcome:
        database.store.count("transaction_commits")
    return outcome


def _needs_workspace(session: Session) -> bool:
    """True if a quota is reached, or clients listen for events. Both depend on what the workspace records."""
    store = session.database.store
    return bool(store.quotas.full or store.notifications.interest)


async def _attempt(session: Session, inner: Session, attempts: Attempts, keys: Sequence[Key], plan: Plan) -> bool:
    found = [one for key in keys if (one := attempts.read_speculatively(key)) is not None]
    if len(found) < len(keys):
        found = await for_each(inner, keys, partial(attempts.read, among=len(keys)))
    try:
        puts = await plan(found)
    except Failed:
        if attempts.has_speculated:  # The failure may come from an outdated value.
            return False
        raise
    if puts is None or _needs_workspace(session):
        return False
    versions = {key: one.context for key, one in zip(keys, found, strict=True)}
    if not puts and attempts.has_speculated and not await attempts.confirm(versions):
        return False
    puts = [replace(put, context=versions[put.bucket, put.key], condition=IF_UNCHANGED) for put in puts]
    if not (await attempts.commit_writes(puts, versions)).done:
        session.database.note_contention(keys)
        session.database.store.count("transaction_retries")
        return False
    for put in puts:
        session.has_written = True
        session.note((put.bucket, put.key), events.UNNAMED)  # A client may have begun to track the key meanwhile.
    return True
