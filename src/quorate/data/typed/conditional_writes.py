"""Runs a transaction that arrives in one request, as a list of conditions and a list of writes.

It serves HTTP transactions and KV.TRANSACT, with which the Python clients commit.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.keyspace import is_same_key
from quorate.base.limits import ISOLATED_KEYS_MAX
from quorate.data.keys import Key, condition_for, require_no_conflicts
from quorate.data.session import Operation, Session
from quorate.data.slices import run_in_steps
from quorate.data.transactions.runner import atomically
from quorate.data.ttls import BUCKET, with_expiry
from quorate.data.typed.typed_values import as_typed_put, is_typed
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.dotted_version_vectors import FOREIGN_CONTEXT_ERROR
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Context
from quorate.metadata.table_names import refuse_reply_key
from quorate.values.elements.changes import ASSIGN, IF_PRESENT, IF_UNCHANGED, Change
from quorate.values.elements.elements import EXPIRY
from quorate.values.requests import DataWrite, PutRequest

_PUSHES_PER_STEP: Final = 32


class Condition(NamedTuple):
    key: Key
    kind: int
    """One of `IF_ABSENT`, `IF_PRESENT` and `IF_UNCHANGED`. The last compares the key with `context`."""
    context: Context = EMPTY_CONTEXT

    @classmethod
    def of_context(cls, key: Key, context: Context) -> Condition:
        return cls(key, condition_for(context), context)


type Push[S: Session] = tuple[Key, Callable[[S], Operation[object]]]
"""A list or stream, and the operation that adds to it."""


async def write_if[S: Session](
    session: S, conditions: Sequence[Condition], writes: Sequence[PutRequest], pushes: Sequence[Push[S]] = ()
) -> list[int]:
    """Apply all writes in order, and then all pushes, if all conditions hold. Returns the indexes of the conditions
    that failed.

    If a condition has a key's context, a put that names no TTL keeps the key's.
    """
    # Sort the keys, so that transactions on the same keys have equal lists, and can share a commit group.
    keys = sorted({*[one.key for one in conditions], *[(one.bucket, one.key) for one in writes], *dict(pushes)})
    if len(keys) > ISOLATED_KEYS_MAX:
        raise CallerError(
            f"a transaction can use at most {ISOLATED_KEYS_MAX} keys, but this one has {len(keys)}; split it"
        )
    require_no_conflicts(session.store, keys, "transactions need")
    for key in keys:
        refuse_reply_key(*key)
    for write in writes:
        session.database.check_value(write.value)
    puts: list[DataWrite] = [
        await run_in_steps(session, as_typed_put(one, session.now_ms(), True)) if is_typed(one.content_type) else one
        for one in writes
    ]
    with_context = {one.key for one in conditions if one.kind == IF_UNCHANGED}

    async def body(inside: S) -> list[int]:
        unmet = [at for at, condition in enumerate(conditions) if not await _is_condition_met(inside, condition)]
        for write, put in () if unmet else zip(writes, puts, strict=True):
            keeps_ttl = (write.bucket, write.key) in with_context and write.ttl_ms == BUCKET and not write.delete
            await inside.put(await _with_ttl_of_key(inside, put) if keeps_ttl else put)
        for count, (_, push) in enumerate(() if unmet else pushes, 1):
            await push(inside)
            if not count % _PUSHES_PER_STEP:
                await inside.pause()
        return unmet

    return await atomically(session, keys, body) if keys else []


async def _with_ttl_of_key(inside: Session, put: DataWrite) -> DataWrite:
    expiry_ms = (await inside.get((put.bucket, put.key))).own_expiry_ms
    if type(put) is PutRequest:
        return with_expiry(put, expiry_ms, inside.now_ms())
    if expiry_ms == BUCKET or len(put.changes) == 1:  # An empty collection deletes the key.
        return put
    return replace(put, changes=(*put.changes, Change(ASSIGN, EXPIRY, expiry_ms)))


async def snapshot(session: Session, keys: Sequence[Key]) -> list[GetResult]:
    """Read the keys as of one moment, with contexts that later conditions can use."""

    async def body(inside: Session) -> list[GetResult]:
        for key in keys:
            await inside.get(key)
        return [_result_as_read(inside, key) for key in keys]

    return await atomically(session, keys, body)


async def _is_condition_met(inside: Session, condition: Condition) -> bool:
    found = await inside.get(condition.key)
    if condition.kind != IF_UNCHANGED:
        return found.found == (condition.kind == IF_PRESENT)
    read = _result_as_read(inside, condition.key)
    given, own = condition.context.key_hash, read.context.key_hash
    if given and not is_same_key(given, own):
        raise CallerError(FOREIGN_CONTEXT_ERROR)
    clock = condition.context.clock
    # A workspace keeps no tombstones, so only the read has the version of a deleted or expired key.
    is_still_deleted = not read.found and not found.found and read.context.clock == clock
    return given in (0, own) and (found.context.clock == clock or is_still_deleted)


def _result_as_read(inside: Session, key: Key) -> GetResult:
    """Return the key as it was read, without the writes of earlier transactions in its commit group. Those writes have
    no valid context until they commit."""
    assert inside.workspace is not None, "a transaction has a workspace"
    return inside.workspace.reads[key]
