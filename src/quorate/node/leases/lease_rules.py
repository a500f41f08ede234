"""Which requests of a write depend on its turn (`node.leases.lease_table`), and how they fail without it.

A write of elements (`element_operation`) serves several requests. It leaves out those that are refused here, and goes
on with the others:

- The key is busy, or its replicas are slow: every request that takes a turn is refused.
- No majority can be reached: pops, GETDEL, moves, and edits that last-write-wins could drop are refused.
- A GETSET that turns out to return increments is a drain. It is refused without a majority too. With several regions,
  it leaves the write, and comes back with a turn in the first region (`first_region`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.base.failure import Failure
from quorate.dynamo.ring.view import Placement
from quorate.node.context import NodeContext
from quorate.node.crdt.changes import CLEAR, EXCHANGE, IF_UNCHANGED, LOCK_SOURCE, PATCH, Change
from quorate.node.crdt.elements import COUNTER
from quorate.node.crdt.key_queues import WaitingRequest
from quorate.node.leases.lease_table import may_drain, needs_lease, takes_data
from quorate.node.leases.quorum_lease import OVERTAKEN, QuorumLease, no_majority_to_take
from quorate.node.requests import PutRequest

_NO_MAJORITY: Final = "an edit of a string in an lww bucket needs a majority of its replicas, and nothing was written"

Refusal = tuple[list[WaitingRequest], Failure]
"""The requests to leave out, and their reply."""


def refusal_of_turn(node: NodeContext, requests: list[WaitingRequest], failure: Failure) -> Refusal | None:
    """A majority can be reached, but has not granted the turn."""
    refused = [one for one in requests if needs_lease(one.request.changes)]
    return (refused, node.load.put_failed(failure)) if refused else None


def refusal_of_takes(node: NodeContext, key: bytes, requests: list[WaitingRequest]) -> Refusal | None:
    """No majority has granted the turn, or answered the read."""
    refused = [one for one in requests if _needs_majority(one.request)]
    if not refused:
        return None
    failure = no_majority_to_take(node, node.view.placement_of(key).replicas)
    return refused, node.load.put_failed(failure)


def refusal_of_edits(node: NodeContext, key: bytes, requests: list[WaitingRequest]) -> Refusal | None:
    """No majority can grant the turn, so a concurrent edit could win by its time."""
    bucket, peers = node.view.bucket_of(key), node.peers
    refused = [one for one in requests if _edits_string(one.request.changes[0])]
    if not refused or not bucket.last_write_wins:
        return None
    missing = [member for member in bucket.placement_of(key).others if not peers.usable(member)]
    return refused, node.load.put_failed(peers.failure("unavailable", _NO_MAJORITY, missing))


def barred_drains(placement: Placement, requests: list[WaitingRequest], lacks_majority: bool) -> list[WaitingRequest]:
    """Of the requests that have returned the stored increments, those that lack a majority or a turn."""
    barred: list[WaitingRequest] = []
    for one in requests:
        changes = one.request.changes
        if type(one.outcome) is not tuple:
            continue
        if may_drain(changes) and (lacks_majority or (placement.first_sides and not one.has_first_turn)):
            barred.append(one)
        elif changes[0].action in (CLEAR, EXCHANGE, PATCH):
            break  # Later requests see only increments of this write, which no other coordinator can return.
    return barred


def end_turn(turn: QuorumLease, requests: list[WaitingRequest], timeout_ms: int, done: Callable[[], None]) -> None:
    """The write is stored. If its turn has not lasted, the requests that needed it get an unknown outcome."""

    def on_ended(lasted: bool) -> None:
        for one in requests:
            if not lasted and needs_lease(one.request.changes):
                one.outcome = OVERTAKEN
        done()

    turn.end(timeout_ms, on_ended)


def _edits_string(first: Change) -> bool:
    return first.action == PATCH or (first.conditions == IF_UNCHANGED and first.name == COUNTER)


def _needs_majority(request: PutRequest) -> bool:
    """True if it takes data, or puts back a member unless that is there: a stale record would still show it."""
    changes = request.changes
    return takes_data(changes) or changes[0].action == LOCK_SOURCE or (request.is_requeue and needs_lease(changes))
