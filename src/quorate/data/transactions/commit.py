"""Writes the changes of a workspace to the store.

Each key changes atomically, and only if it is still as it was read. Several keys change one after the other: other
clients can see the first before the rest, and if a later write fails, the first stays and the outcome is unknown.

Rejected: to refuse transactions that write several keys. Widely used scripts write a lock and a signal for its waiters,
and need no more than this.
"""

from __future__ import annotations

from quorate.core.store import Failure, PutRequest, PutResult
from quorate.data.fan_out import for_each
from quorate.data.session import Failed, Session
from quorate.data.transactions.workspace import Workspace


async def commit(session: Session, workspace: Workspace) -> PutResult | None:
    """The result of the first write. If it is not `done`, nothing was written. None: there was nothing to write."""
    writes = workspace.writes()
    if not writes:
        return None
    first = await session.put(writes[0])

    async def write(request: PutRequest) -> None:
        if not (await session.put(request)).done:
            raise Failed(Failure("unknown", "another client has changed one"))

    if first.done:
        session.progress = f"the first of {len(writes)} keys is written, not all others are"
        await for_each(session, writes[1:], write)
    return first
