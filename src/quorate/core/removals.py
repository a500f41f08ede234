"""Which writes need a replica of their key.

A write replaces only what the nodes that store it hold. Fallbacks do not hold the key's value, so a value that they
accept ends up beside the older one, and is shown in its place. A removal that only fallbacks accept would leave the
older value in view when the replicas return. It is therefore refused, unless its context names what it removes.

Rejected: removing by time when the replicas return. A fast clock would then remove writes that came later.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from quorate.core.causality.actor import member_of
from quorate.core.cells import EXPIRY
from quorate.core.changes import CLEAR, EXCHANGE, REMOVE, WITHDRAW, Change
from quorate.core.store import PutRequest

NEEDS_REPLICA: Final = (
    "no replica of this key can be reached, and fallbacks cannot remove a value that they do not hold; try again later"
)


def is_removal(changes: tuple[Change, ...]) -> bool:
    """True if `changes` remove an element or the whole key, now or by an expiry. Replacing the key is no removal."""
    last = changes[-1]
    if last.action == CLEAR or (last.action == EXCHANGE and last.value is None):
        return True
    if len(changes) == 1 and last.name == EXPIRY and last.value:
        return True
    return any(change.action in (REMOVE, WITHDRAW) for change in changes)


def needs_replica(request: PutRequest, last_write_wins: bool, non_replicas: Collection[int]) -> bool:
    """True if `request` is a removal that does not name what it removes. `non_replicas`: the other members."""
    if request.changes:
        return is_removal(request.changes)
    if not request.delete:
        return False
    if request.context is None:
        return True
    clock = request.context.clock
    if not clock:
        return last_write_wins  # Otherwise the empty context asks to remove nothing.
    # A context that only fallbacks have written does not cover the value that their write was meant to replace.
    return all(member_of(actor) in non_replicas for actor in clock)
