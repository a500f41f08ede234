"""Commits the changes of a workspace, on condition that every key it has used is still as it was read.

- A transaction that only reads checks the versions again, and writes nothing.
- A transaction on one key is one conditional write.
- A transaction on several keys goes through `core.transactions`.

At feature level 1 there are no intents. Several keys then change one after the other, and keys that were only read are
not checked. If a later write fails, the first stays, and the outcome is unknown.
"""

from __future__ import annotations

from quorate.core.buckets import needs_serialised
from quorate.core.record import Context
from quorate.core.store import Failure, PutRequest, PutResult
from quorate.core.transactions import CommitResult
from quorate.data.failures import CHANGED_KIND
from quorate.data.fan_out import for_each
from quorate.data.keys import Key
from quorate.data.session import Failed, Session
from quorate.data.transactions.attempts import Attempts
from quorate.data.transactions.workspace import Workspace


async def commit(
    session: Session, attempts: Attempts, workspace: Workspace, writes: list[PutRequest]
) -> PutResult | CommitResult:
    """`writes` are those of the workspace. If the result is not `done`, nothing was written."""
    try:
        result = await _write(session, attempts, writes, workspace.versions())
    except Failed as failed:
        # The condition is the transaction's own. Its commands may work in an always-writable bucket too.
        if any(failed.failure.message == needs_serialised(write.bucket) for write in writes):
            raise Failed(CHANGED_KIND) from failed
        raise
    if result.done:
        for effect in workspace.after_commit:
            effect()
    return result


async def _write(
    session: Session, attempts: Attempts, writes: list[PutRequest], reads: dict[Key, Context]
) -> PutResult | CommitResult:
    if attempts.transactions is None:
        return await _one_by_one(session, writes) if writes else CommitResult(True)
    if not writes:
        return CommitResult(await attempts.are_unchanged(reads))
    if len(reads) == 1:
        return await attempts.write_one(writes[0])
    for write in writes:
        del reads[write.bucket, write.key]
    return await attempts.write_all(writes, reads)


async def _one_by_one(session: Session, writes: list[PutRequest]) -> PutResult:
    first = await session.put(writes[0])

    async def write(request: PutRequest) -> None:
        if not (await session.put(request)).done:
            raise Failed(Failure("unknown", "another client has changed one; `quorate level raise` prevents this"))

    if first.done:
        session.progress = f"the first of {len(writes)} keys is written, not all others are"
        await for_each(session, writes[1:], write)
    return first
