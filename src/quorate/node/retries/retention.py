"""How long a key remembers the retried writes that it has replaced (`Sibling.ended`).

The node of a first attempt may have stored it and failed. The attempt then arrives when that node returns, and only the
id in the list stops it from bringing back a replaced or deleted value. A failure under a busy key causes hundreds of
retries at once, so a short list is not enough.

A retry also lists its time. A list with such a time keeps all ids of retries, until a write finds
that no attempt can be held back any more. Meanwhile a full key refuses further retries.
"""

from __future__ import annotations

from typing import Final

from quorate.base.limits import ENDED_MAX, READ_OPERATIONS_MIN, RETRIES_IN_CONTACT_MAX, RETRIES_MAX
from quorate.dynamo.versions.record import Record
from quorate.node.versions.write_rules import Rules

SHORT_LIST_MAX: Final = ENDED_MAX + READ_OPERATIONS_MIN
"""The longest list without the time of a retry, and in a context token."""
KEY_IS_FULL: Final = (
    f"an earlier attempt may have been done. This one was not: the key already remembers {RETRIES_MAX:,} retries for a "
    "node that is or was out of contact. Read the key, and write it again without a retry"
)
_MINUTE_BITS: Final = 26
_TIME_PREFIX: Final = 0x1E_847B_D5A7
"""Of the entry that holds the time of the latest retry, in Unix minutes. It is long, so that no id has it by chance."""
_NOTICED_WITHIN_MINUTES: Final = 2
"""A node that holds back an attempt for this long has lost contact. It allows for skewed clocks."""


def time_of_retry(now_ms: int) -> int:
    """The entry that a retry adds beside its id."""
    return _TIME_PREFIX << _MINUTE_BITS | now_ms // 60_000


def is_time(entry: int) -> bool:
    return entry >> _MINUTE_BITS == _TIME_PREFIX


def is_long(ended: tuple[int, ...]) -> bool:
    """True if it fills a context token, which may then lack some of the retries that its key remembers."""
    return len(ended) >= SHORT_LIST_MAX and is_time(ended[-1])


def may_have_dropped(ended: tuple[int, ...]) -> bool:
    """True if the list is full, so that it may lack older entries."""
    return len(ended) >= ENDED_MAX


def has_long_list(record: Record | None) -> bool:
    if record is not None:
        for sibling in record.siblings:
            if sibling.ended and is_long(sibling.ended):
                return True
    return False


def is_full(record: Record | None, rules: Rules) -> bool:
    """True if `record` has no room for another retry."""
    if record is None or not _may_be_held_back(rules):
        return False
    return len({entry for sibling in record.siblings for entry in sibling.ended}) >= RETRIES_MAX


def still_needed(ended: tuple[int, ...], now_ms: int, rules: Rules) -> tuple[int, ...]:
    """The entries of a long list that a new write keeps. Without the time, `latest_of` makes it a short one."""
    if _may_be_held_back(rules):
        return ended
    times = [entry for entry in ended if is_time(entry)]
    others = [entry for entry in ended if not is_time(entry)]
    if rules.linear or not times or max(times) + _NOTICED_WITHIN_MINUTES < time_of_retry(now_ms):
        return tuple(others)
    return (*others[-RETRIES_IN_CONTACT_MAX:], max(times))


def _may_be_held_back(rules: Rules) -> bool:
    """Any member may hold an attempt, as a fallback."""
    return rules.apart_since_ms > 0 or rules.misses_member
