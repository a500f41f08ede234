"""Decides which requests need the lease (a timed lock) on their key, and how they fail without it.

One write of a counter or collection (`node.available.merging.operation`) serves several requests. The write drops the
requests that this module refuses, and continues with the others. If the key is busy or its replicas are slow, every
request that needs a lease is refused. If no majority is reachable, the write refuses pops, GETDEL, moves, conditional
writes such as ZADD NX, and any edits that last-write-wins could lose.

A *read-and-reset* is a GETSET of a counter. It also needs a majority. With several regions, it is dropped from the
write, and tried again once the key's first region has granted a lease (`node.available.leases.first_region`).
"""

from typing import Final

from quorate.base.failure import Failure
from quorate.dynamo.ring.view import Placement
from quorate.node.available.leases.quorum_lease import no_majority_failure
from quorate.node.common.context import NodeContext
from quorate.node.common.writes.key_queues import WaitingChanges
from quorate.values.elements.changes import CLEAR, EXCHANGE, LOCK_SOURCE, PATCH, REQUIRE_UNCHANGED, Change
from quorate.values.elements.elements import COUNTER
from quorate.values.leased_writes import depends_on_condition, may_read_and_reset, needs_lease, takes_data
from quorate.values.requests import ChangeElements

_NO_MAJORITY_TEXT: Final = (
    "editing a string in an lww bucket needs a majority of its replicas, and nothing was written. Check `quorate "
    "status`"
)
_CONDITION_TEXT: Final = (
    "a conditional write needs a majority of the key's replicas, or two clients could both meet the condition. Nothing "
    "was written: try again later, or write without the condition, as in a plain ZADD or COPY with REPLACE"
)

Refusal = tuple[list[WaitingChanges], Failure]
"""The requests to drop from a write, and their error."""


def refusal_without_lease(node: NodeContext, requests: list[WaitingChanges], failure: Failure) -> Refusal | None:
    """Return the requests to refuse if a majority of replicas is reachable, but has not granted the lease."""
    refused = [one for one in requests if needs_lease(one.request.changes)]
    return (refused, node.load.count_failed_put(failure)) if refused else None


def takes_without_majority(node: NodeContext, key: bytes, requests: list[WaitingChanges]) -> Refusal | None:
    """The pops, GETDELs and moves to refuse if no majority has granted the lease or answered the read."""
    refused = [one for one in requests if _needs_majority(one.request)]
    if not refused:
        return None
    failure = no_majority_failure(node, node.view.placement_of(key).read_replicas)
    return refused, node.load.count_failed_put(failure)


def conditions_without_majority(node: NodeContext, key: bytes, requests: list[WaitingChanges]) -> Refusal | None:
    """The conditional writes to refuse if no majority has granted the lease or answered the read."""
    refused = [one for one in requests if depends_on_condition(one.request.changes)]
    if not refused:
        return None
    failure = node.peers.no_majority(_CONDITION_TEXT, node.view.placement_of(key).read_replicas)
    return refused, node.load.count_failed_put(failure)


def edits_without_majority(node: NodeContext, key: bytes, requests: list[WaitingChanges]) -> Refusal | None:
    """The string edits to refuse without a majority, because last-write-wins could silently discard one of two
    edits."""
    bucket, peers = node.view.bucket_of(key), node.peers
    refused = [one for one in requests if _edits_string(one.request.changes[0])]
    if not refused or not bucket.last_write_wins:
        return None
    missing = [member for member in bucket.placement_of(key).other_read_replicas if not peers.usable(member)]
    return refused, node.load.count_failed_put(peers.failure("unavailable", _NO_MAJORITY_TEXT, missing))


def refused_resets(placement: Placement, requests: list[WaitingChanges], lacks_majority: bool) -> list[WaitingChanges]:
    """The counter GETSETs to drop from the write, because they lack a majority or the cross-region lease."""
    barred: list[WaitingChanges] = []
    for one in requests:
        changes = one.request.changes
        if type(one.outcome) is not tuple:
            continue
        if may_read_and_reset(changes) and (
            lacks_majority or (placement.first_sides and not one.has_first_region_lease)
        ):
            barred.append(one)
        elif changes[0].action in (CLEAR, EXCHANGE, PATCH):
            break  # This request replaces the value, so later GETSETs depend on no earlier write, and are safe.
    return barred


def _edits_string(first: Change) -> bool:
    return first.action == PATCH or (first.action == REQUIRE_UNCHANGED and first.name == COUNTER)


def _needs_majority(request: ChangeElements) -> bool:
    """True for a pop, GETDEL or move. Also true for a conditional write that puts a popped member back, because a stale
    read could make its condition fail."""
    changes = request.changes
    return takes_data(changes) or changes[0].action == LOCK_SOURCE or (request.is_requeue and needs_lease(changes))
