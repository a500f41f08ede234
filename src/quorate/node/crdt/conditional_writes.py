"""Writes of an always-writable bucket that depend on what a client has read: COPY without REPLACE, and edits in the
dashboard.

The coordinator checks the condition in its turn. But a SET takes no turn, and any replica can coordinate it. The later
time then wins, or decides what GET shows. So a conditional write must be earlier than each SET that it has not seen:

1. The request for the turn carries an HLC time, and moves the replicas' clocks past it.
2. The coordinator then reads all usable replicas, not only a majority.
3. The write gets the time of step 1.

Whatever the wall clocks show, a replica has coordinated a SET either before step 2, or with a later time.

Rejected: setting the time back by a fixed amount. A replica with a slow clock still loses its SET, and the write loses
to a delete that another region has acknowledged before.
"""

from __future__ import annotations

from quorate.dynamo.versions.dotted_version_vectors import context_of
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import Expiry, Record
from quorate.node.crdt.changes import IF_UNCHANGED, ONLY_IF_ABSENT, Change, adopts
from quorate.node.crdt.elements import lifetime_elements
from quorate.node.pages import adoption


def is_conditional(changes: tuple[Change, ...]) -> bool:
    if adopts(changes):
        return adoption.is_conditional(changes[1])
    return changes[0] == ONLY_IF_ABSENT or changes[0].conditions == IF_UNCHANGED


def can_follow(record: Record | None, time: int, now_ms: int) -> bool:
    """True if an event on `record` may have this earlier HLC time. A value from before an expiry would end with it."""
    if record is None:
        return True
    ends = [one.expiry_ms for one in record.siblings]
    for element in lifetime_elements(record.elements):
        if isinstance(element.value, Expiry):
            ends.append(element.value.expiry_ms)
        elif isinstance(element.value, int):
            ends.append(abs(element.value))
    return time > context_of(record).time and not any(time >> LOGICAL_BITS < end <= now_ms for end in ends)
