"""Orders conditional writes in an always-writable bucket: COPY without REPLACE, and edits in the dashboard.

The coordinator checks the condition under the key's lease. But a SET needs no lease, and any replica can coordinate it.
The later timestamp then wins, or decides what GET shows. So a conditional write must be earlier than every SET that it
has not seen:

1. The request for the lease carries an HLC time, and advances the replicas' clocks past it.
2. The coordinator then reads all usable replicas, not only a majority.
3. The write gets the time of step 1.

So whatever the wall clocks show, a SET either is seen by the read in step 2, or gets a later time.

Backdating the conditional write by a fixed amount would not work. It could still beat a SET from a replica with a slow
clock, and it would lose to a delete that another region had acknowledged earlier.
"""

from collections.abc import Callable

from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.kinds import has_blind_flag
from quorate.dynamo.versions.record_types import TOMBSTONE, Record, VersionVector
from quorate.dynamo.versions.version_vectors import covers
from quorate.storage.element_types import Expiry
from quorate.values.elements.changes import (
    REQUIRE_ABSENT,
    REQUIRE_UNCHANGED,
    Change,
    adopts_tree,
)
from quorate.values.elements.elements import expiry_elements, has_data_elements
from quorate.values.pages import adoption
from quorate.values.versions.contexts import context_of
from quorate.values.versions.losers import without_losers


def is_conditional(changes: tuple[Change, ...]) -> bool:
    if adopts_tree(changes):
        return adoption.is_conditional(changes[1])
    return changes[0].action in (REQUIRE_ABSENT, REQUIRE_UNCHANGED)


def can_take_earlier_time(record: Record | None, time: int, now_ms: int) -> bool:
    """True if a write to `record` can take the earlier HLC `time` as its timestamp. `time` must be after the record's
    last write. It must also be after any TTL that has run out, or the write would count as expired."""
    if record is None:
        return True
    ends = [one.expiry_ms for one in record.siblings]
    for element in expiry_elements(record.elements):
        if isinstance(element.value, Expiry):
            ends.append(element.value.expiry_ms)
        elif isinstance(element.value, int):
            ends.append(abs(element.value))
    return time > context_of(record).time and not any(time >> LOGICAL_BITS < end <= now_ms for end in ends)


def is_overwritten(record: Record, read: VersionVector, after_time: int, is_near: Callable[[int], bool]) -> bool:
    """True if `record` holds only strings that were put without a context, in this region, and beyond the clock `read`.
    The latest must be after the HLC time `after_time`, or it may be an old write that a partition has delayed."""
    siblings = without_losers(record.siblings)
    if has_data_elements(record.elements) or not all(covers(read, *one.dot) for one in record.elements):
        return False
    for one in siblings:
        is_set = one.kind != TOMBSTONE and has_blind_flag(one.kind)
        if not is_set or covers(read, *one.dot) or not is_near(member_of(one.actor)):
            return False
    return any(one.time > after_time for one in siblings)
