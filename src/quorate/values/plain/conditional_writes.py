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

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import Record
from quorate.storage.element_types import Expiry
from quorate.values.elements.changes import (
    REQUIRE_ABSENT,
    REQUIRE_UNCHANGED,
    Change,
    adopts_tree,
)
from quorate.values.elements.elements import expiry_elements
from quorate.values.pages import adoption
from quorate.values.versions.contexts import context_of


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
