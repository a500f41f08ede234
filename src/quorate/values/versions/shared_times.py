"""Orders *multi-puts*: the writes of several keys that MSET, DEL or a MULTI sends together.

All puts of a multi-put get one *shared time*, which no other multi-put has. Its node chooses that time after it has
read the keys, so it is later than every acknowledged write of them. Each put uses it as its timestamp, and lists it in
`Sibling.ended`, from where later writes inherit it for a while. So every key picks the same winner:

- A put yields to a later multi-put that its coordinator or a replica already holds. Otherwise it is an ordinary put.
- A delete that yields counts as the earlier write: it reports the value that the later one has replaced.
- Readers show the latest sibling. A tombstone hides the values of earlier multi-puts (`attempts.representatives`).

A put must be later than all that it replaces. So if it meets a later write that is no multi-put, it gets an ordinary
timestamp, and cannot yield afterwards.
"""

from typing import Final

from quorate.base.limits import CLOCK_SKEW_MAX_MS, REQUEST_TIMEOUT_MAX_MS
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Record, Sibling
from quorate.values.versions.ended_entries import age_of_shared_time, is_shared_time_entry

KEPT_TICKS: Final = (REQUEST_TIMEOUT_MAX_MS + CLOCK_SKEW_MAX_MS) << LOGICAL_BITS
"""How long a shared time is inherited. After that, no put of an earlier multi-put can still arrive."""
COUNTS_AS_READ: Final = 2
"""The outcome of a delete that has yielded, and may report its key as its node has read it. Other outcomes are 1 if the
key existed, and else 0."""
_ORIGINS: Final = 1 << 10
"""The lowest bits of a shared time are those of its node's member number."""


def origin_of(number: int) -> int:
    """Return the bits that a shared time has in common with the member number of its node."""
    return number % _ORIGINS


def first_shared_time_from(time: int, member: int) -> int:
    return time + origin_of(member - time)


def shared_time_in(ended: tuple[int, ...], time: int) -> int:
    """Return the shared time in the list `ended` of a write with the timestamp `time`, or 0 if it has no recent one."""
    for entry in ended:
        if is_shared_time_entry(entry):
            age = age_of_shared_time(entry, time)
            return time - age if age <= KEPT_TICKS else 0
    return 0


def latest_shared_time(record: Record | None) -> int:
    latest = 0
    if record is not None:
        for sibling in record.siblings:
            latest = max(latest, shared_time_in(sibling.ended, sibling.time))
    return latest


def yields_to(shared_time: int, latest: int) -> bool:
    """True if a put must yield to the multi-put of the time `latest`. A time that is too far ahead comes from a wrong
    clock, and not from a race."""
    return 0 < shared_time < latest <= shared_time + KEPT_TICKS


def has_shared_time(sibling: Sibling) -> bool:
    """True if a multi-put has written `sibling`, and its timestamp is the shared time."""
    return bool(sibling.ended) and shared_time_in(sibling.ended, sibling.time) == sibling.time


def lists_writes(ended: tuple[int, ...]) -> bool:
    """True if `ended` has any entry besides a shared time."""
    return len(ended) > 1 or (len(ended) == 1 and not is_shared_time_entry(ended[0]))


def without_shared_time(ended: tuple[int, ...]) -> tuple[int, ...]:
    return tuple([entry for entry in ended if not is_shared_time_entry(entry)])


def without_old_shared_time(ended: tuple[int, ...], time: int) -> tuple[int, ...]:
    """Return the entries of `ended` that a write at about `time` inherits. A shared time is the first entry."""
    if ended and is_shared_time_entry(ended[0]) and age_of_shared_time(ended[0], time) > KEPT_TICKS:
        return ended[1:]
    return ended
