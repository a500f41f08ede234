"""Decides which writes must reach real replicas of their key, not only fallbacks, and how many replicas.

A write replaces only the versions on the nodes that store it. If only fallbacks store a new value, it later becomes a
sibling of the old value, and hides the old value from readers, even after the new value has expired
(`Sibling.hides_older`). But a removal leaves no value that could hide the old one. So a removal that reaches no replica
is refused, unless its context covers the old value. Replacing a key with a collection is a removal too, because the old
members would merge with the new ones.

One replica that holds the key is enough, so both sides of a partition stay writable. Writes that this replica has not
received count as concurrent. A replica without the key may have missed the value, so more replicas are then needed
(`replicas_to_overlap`).

A removal of members, or a collection's new TTL, needs no replica if the reachable nodes hold those members or the key
(`is_targeted`). So during a partition, a shopper can remove an item from a cart on the same side where it was added.

Rejected: deleting by timestamp when the replicas return, because a fast clock could then remove later writes.
"""

from collections.abc import Collection
from typing import Final

from quorate.dynamo.versions.actor import member_of
from quorate.values.elements.changes import (
    CLEAR,
    EXCHANGE,
    POP,
    REMOVE,
    REMOVE_SEEN,
    REQUIRE_CONTINUED,
    REQUIRE_TYPE,
    REQUIRE_UNCHANGED,
    SAVE_STRING,
    WITHDRAW,
    Change,
)
from quorate.values.elements.elements import EXPIRY
from quorate.values.requests import DataWrite, PutRequest

NEEDS_REPLICA_ERROR: Final = (
    "too few of this key's replicas can be reached to remove values, change a TTL or confirm that the key is missing. "
    "Check `quorate status`"
)


def replicas_to_overlap(n: int, bucket_w: int, w: int) -> int:
    """Return how many of `n` replicas a request must contact to find every write that `bucket_w` replicas have
    acknowledged. The result is at most the request's `w`, and is 1 if the bucket's write quorums need not overlap."""
    return max(1, min(w, n - bucket_w + 1)) if 2 * bucket_w > n else 1


def is_removal(request: DataWrite) -> bool:
    """True if `request` removes an element or the whole key, now or by a TTL. Writing a string does not count."""
    if type(request) is PutRequest:
        return request.delete
    changes = request.changes
    last = changes[-1]
    if last.action == CLEAR or (last.action == EXCHANGE and last.value is None):
        return True
    if changes[0].action == CLEAR:
        return changes[1].action not in (EXCHANGE, SAVE_STRING)
    if len(changes) == 1 and _sets_expiry(last):
        return True
    if changes[0].action in (REQUIRE_TYPE, REQUIRE_UNCHANGED, REQUIRE_CONTINUED):
        return True  # Like a removal, such a write depends on what the replicas hold.
    return any(change.action in (REMOVE, POP, REMOVE_SEEN, WITHDRAW) for change in changes)


def _sets_expiry(change: Change) -> bool:
    return change.name == EXPIRY and bool(change.value)


def is_targeted(changes: tuple[Change, ...]) -> bool:
    """True if `changes` only remove members that they name, or only set the key's TTL."""
    if len(changes) == 1 and _sets_expiry(changes[0]):
        return True
    return all(change.action == REMOVE and not change.conditions for change in changes)


def misses_target(changes: tuple[Change, ...], outcomes: tuple[object, ...]) -> bool:
    """True if `outcomes` show that a member to remove, or the key whose TTL was to be set, was not found."""
    if changes[0].name == EXPIRY:
        return outcomes == (None,)
    return outcomes.count(1) < len({change.name for change in changes})


def needs_replica(
    request: DataWrite, last_write_wins: bool, members: Collection[int], all_replicas: Collection[int]
) -> bool:
    """True if an older value could reappear unless replicas store `request`. `all_replicas` includes every region."""
    if not is_removal(request):
        return False
    if type(request) is not PutRequest or request.context is None:
        return True
    clock = request.context.clock
    if not clock:
        return last_write_wins  # Without last-write-wins, an empty context replaces nothing.
    # A context that covers only writes coordinated by fallbacks does not replace the older value on the replicas.
    return all(member_of(actor) in members and member_of(actor) not in all_replicas for actor in clock)
