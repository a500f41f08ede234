"""Moves a value, or a member, from one key to another. A move is a transaction, so it needs `conflicts=none`.

Rejected: in always-writable buckets, writing the target and then removing the source. Readers find the value in both
keys or in neither, and a failure leaves it in both. They cannot wait for a move as for an MSET (`multi_puts`), because
only strings store a shared time, and because a move must keep the writes that race with it.
"""

from collections.abc import Callable
from typing import Final

from quorate.data.keys import Key, refuse_during_conversion, require_no_conflicts
from quorate.data.session import Operation, Session
from quorate.data.transactions.runner import atomically_if_possible

RENAME_NEEDS: Final = "COPY and DEL work in any bucket, but RENAME needs"
SMOVE_NEEDS: Final = "SADD and SREM work in any bucket, but SMOVE needs"


async def run[T](
    session: Session, source: Key, target: Key, feature: str, body: Callable[[Session], Operation[T]]
) -> T:
    """Run `body` as a transaction. `feature` begins the error for always-writable keys. Those can only be moved onto
    themselves, which writes nothing."""
    if source != target and not session.spans([source, target]):
        refuse_during_conversion(session.store, [source, target])
        require_no_conflicts(session.store, [source, target], feature)
    return await atomically_if_possible(session, [source, target], body)
