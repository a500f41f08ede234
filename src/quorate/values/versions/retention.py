"""Decides how long a key remembers the ids of overwritten retried writes (the list `Sibling.ended`).

A node may store the first attempt at a write and then fail. That attempt reaches the other replicas when the node
returns, and only its id in the list keeps it from reviving a replaced value. On a busy key, one failure causes hundreds
of retries, more than the list normally holds.

So a retry also adds a timestamp to the list. Such a list is *long*: it keeps the ids of all retries, until a write
finds that no node can still deliver an old attempt. If even that list is full, the key refuses further retries.
"""

from typing import Final

from quorate.base.limits import ENDED_MAX, READ_OPERATIONS_MIN, RETRIES_IN_CONTACT_MAX, RETRIES_MAX
from quorate.dynamo.versions.record import Record
from quorate.values.versions.ended_entries import is_time_entry, retry_time_entry
from quorate.values.versions.write_rules import WriteRules

SHORT_LIST_MAX: Final = ENDED_MAX + READ_OPERATIONS_MIN
"""The usual length limit of an `ended` list. It applies to lists in context tokens, and to lists without the timestamp
of a retry."""
TOO_MANY_RETRIES_ERROR: Final = (
    f"an earlier attempt may have been done. This retry was refused, because the key already tracks {RETRIES_MAX:,} "
    "retries for a node that is or was unreachable. Read the key, and send a new write if needed"
)
_NOTICED_WITHIN_MINUTES: Final = 2
"""The time within which a node that cannot deliver a write is detected as unreachable. It includes an allowance for
clock skew."""


def is_long(ended: tuple[int, ...]) -> bool:
    """True if `ended` finishes with the time of a retry, and is so long that a context token may not hold all its
    ids."""
    return len(ended) >= SHORT_LIST_MAX and is_time_entry(ended[-1])


def may_have_dropped(ended: tuple[int, ...]) -> bool:
    """True if the list is full, so that it may have dropped older entries."""
    return len(ended) >= ENDED_MAX


def has_long_ended_list(record: Record | None) -> bool:
    if record is not None:
        for sibling in record.siblings:
            if sibling.ended and is_long(sibling.ended):
                return True
    return False


def is_full(record: Record | None, rules: WriteRules) -> bool:
    """True if `record` has no room for the id of another retry."""
    if record is None or not _may_be_held_back(rules):
        return False
    return len({entry for sibling in record.siblings for entry in sibling.ended}) >= RETRIES_MAX


def entries_still_needed(ended: tuple[int, ...], now_ms: int, rules: WriteRules) -> tuple[int, ...]:
    """Return the entries of the long list `ended` that a new write must keep, or the same object if it needs all. The
    timestamp of the last retry is dropped once no old attempt can arrive, which lets `attempts.latest_of` shorten the
    list."""
    if _may_be_held_back(rules):
        return ended
    if rules.linear or ended[-1] + _NOTICED_WITHIN_MINUTES < retry_time_entry(now_ms):
        return tuple([entry for entry in ended if not is_time_entry(entry)])
    return ended if len(ended) <= RETRIES_IN_CONTACT_MAX + 1 else ended[-1 - RETRIES_IN_CONTACT_MAX :]


def _may_be_held_back(rules: WriteRules) -> bool:
    """True if an old attempt may still arrive, because a member is unreachable. Even a member that is not a replica may
    hold an attempt as a hint."""
    return rules.apart_since_ms > 0 or rules.misses_member
