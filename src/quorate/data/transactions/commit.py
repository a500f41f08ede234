"""Commits the changes of a workspace, on condition that every key it has used is still as it was read.

- A transaction that only reads checks the versions again, and writes nothing.
- A transaction on one key is one conditional write.
- A transaction on several keys goes through `node.transactions.protocol`.
"""

from __future__ import annotations

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.data.failures import CHANGED_KIND
from quorate.data.keys import Key
from quorate.data.session import Failed
from quorate.data.transactions.attempts import Attempts
from quorate.data.transactions.workspace import Workspace
from quorate.dynamo.quorum.requests import PutResult
from quorate.dynamo.versions.record import Context
from quorate.node.requests import PutRequest
from quorate.node.transactions.protocol import CommitResult


async def commit(attempts: Attempts, workspace: Workspace, writes: list[PutRequest]) -> PutResult | CommitResult:
    """Commit the workspace's `writes`. If the result is not `done`, nothing was written."""
    if workspace.puts_back:
        writes = [replace(write, is_requeue=True) for write in writes]
    try:
        result = await _write(attempts, writes, workspace.versions())
    except Failed as failed:
        if _has_changed_kind(failed.failure):
            raise Failed(CHANGED_KIND) from failed
        raise
    if result.done:
        for effect in workspace.after_commit:
            effect()
    return result


def _has_changed_kind(failure: Failure) -> bool:
    """True if a write's condition was refused because its bucket has become always writable."""
    return failure.message.startswith("conditions need a conflicts=none bucket")  # Quorate 0.10 begins it alike.


async def _write(attempts: Attempts, writes: list[PutRequest], reads: dict[Key, Context]) -> PutResult | CommitResult:
    if not writes:
        return CommitResult(await attempts.are_unchanged(reads))
    if len(reads) == 1:
        return await attempts.write_one(writes[0])
    for write in writes:
        del reads[write.bucket, write.key]
    return await attempts.write_all(writes, reads)
