"""Decides which expired values a write must keep, because an extension of their TTL may still arrive.

These are values that have only just expired, and values that the key held when contact with a replica was lost. If they
take too much room, the write keeps only the strings for which hinted handoff may still deliver an extension. If those
are still too many, the write is refused.

A *boundary* is a marker in the record that separates two key epochs (`key_epochs`).
"""

from bisect import bisect_left
from itertools import pairwise
from typing import Final

from quorate.base.errors import CallerError
from quorate.base.limits import EXPIRED_SKETCHES_MAX, EXPIRED_STRINGS_BYTES_MAX, EXPIRED_STRINGS_MAX, EXPIRED_SUMS_MAX
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import TOMBSTONE, Record, Sibling
from quorate.storage.element_types import Element, Elements
from quorate.values.elements.elements import COUNTER, HYPERLOGLOG, elements_of_type, has_data_elements
from quorate.values.versions.write_rules import NOTICED_WITHIN_MS, SUPERSEDED_KEPT_MS, WriteRules

BOUNDARIES_MAX: Final = 16
"""The most markers that a record keeps between its recent expired epochs. They are spread evenly over the time for
which an extension can be in flight (`WriteRules.in_flight_max_ms`)."""
ALL_BOUNDARIES_MAX: Final = 64
"""The most epoch boundaries in a record, including those kept for unreachable replicas. They are limited because every
read sorts them."""

_CLOCK_SKEW_MS: Final = 500
"""The allowance for clock skew. A value dated up to this long after a replica became unreachable may still have reached
that replica."""
_TOO_MANY_EXPIRED_ERROR: Final = (
    "this key keeps too many expired values that another region or an unreachable replica may have extended; try "
    "again later, give it a longer TTL, or replace it with SET or DEL"
)

Periods = list[tuple[int, int]]
"""Ranges of Unix milliseconds. A value that was live in one of them may have had its TTL extended on a replica that was
unreachable."""


def _periods_without_contact(rules: WriteRules) -> Periods:
    periods = [(loss.first_ms - rules.in_flight_max_ms, loss.last_ms + _CLOCK_SKEW_MS) for loss in rules.losses()]
    return [(0, rules.apart_since_ms), *periods]


def _periods_before_handoff(rules: WriteRules) -> Periods:
    """Return the periods without contact whose hints may not have been delivered yet."""
    losses = [loss for loss in rules.losses() if loss.awaits_hints]
    return [(loss.first_ms - NOTICED_WITHIN_MS, loss.last_ms + _CLOCK_SKEW_MS) for loss in losses]


def may_be_extended_elsewhere(created_ms: int, rules: WriteRules, replicas_agree: bool) -> bool:
    """True if a value from the Unix time `created_ms` may have a longer TTL on another node. If all replicas agree
    that it has expired, only a hint can hold that TTL."""
    periods = _periods_before_handoff(rules) if replicas_agree else _periods_without_contact(rules)
    return any(created_ms <= last_ms for _, last_ms in periods)


def _overlaps(begin: int, end: int, periods: Periods) -> bool:
    """True if the range between the HLC times `begin` and `end` overlaps one of `periods`."""
    return any(begin >> LOGICAL_BITS <= last_ms and first_ms < end >> LOGICAL_BITS for first_ms, last_ms in periods)


def _has_expired(one: Sibling, now_ms: int) -> bool:
    return one.kind != TOMBSTONE and 0 < one.expiry_ms <= now_ms


def _may_live_elsewhere(record: Record, now_ms: int, rules: WriteRules, periods: Periods) -> list[Sibling]:
    """The expired strings whose TTL another replica may have extended."""
    times = [*sorted([one.time for one in record.siblings]), now_ms << LOGICAL_BITS]
    found = []
    for one in record.siblings:
        if _has_expired(one, now_ms):
            held_until = times[bisect_left(times, one.expiry_ms << LOGICAL_BITS, hi=len(times) - 1)]
            # If the key also holds a counter or collection, writes to that may have renewed the key's TTL without
            # updating this string. Then assume that the string lived until the next sibling was written.
            ended_ms = held_until >> LOGICAL_BITS if has_data_elements(record.elements) else one.expiry_ms
            is_recent = rules.has_other_regions and now_ms < ended_ms + SUPERSEDED_KEPT_MS
            if is_recent or _overlaps(one.time, held_until, periods):
                found.append(one)
    return found


def expired_strings_to_keep(record: Record, now_ms: int, rules: WriteRules) -> list[Sibling]:
    """The expired strings that a write must keep as siblings, because another replica may have extended their TTL."""
    if (
        rules.last_write_wins
        or not (rules.apart_since_ms or rules.has_other_regions)
        or has_data_elements(record.elements)
    ):
        return []
    if not any(_has_expired(one, now_ms) for one in record.siblings):
        return []
    return _may_live_elsewhere(record, now_ms, rules, _periods_without_contact(rules))


def strings_that_fit(
    strings: list[Sibling], record: Record, new_bytes: int, now_ms: int, rules: WriteRules
) -> list[Sibling]:
    """Choose which of `strings` to keep beside a new value of `new_bytes`, dropping expired ones if room is short.
    Raises `CallerError` if those that must be kept do not fit.
    """
    expired = [one for one in strings if _has_expired(one, now_ms)]
    # Start dropping expired strings at half the limit. The other half is a reserve for a coordinator that has just
    # restarted, and is not yet allowed to drop any.
    if _fraction_of_limit_used(expired, new_bytes) <= 0.5:
        return strings
    awaited = _may_live_elsewhere(record, now_ms, rules, _periods_before_handoff(rules))
    needed = [one for one in expired if one in awaited]
    if _fraction_of_limit_used(needed, new_bytes) > 1:
        raise CallerError(_TOO_MANY_EXPIRED_ERROR)
    return [one for one in strings if one in needed or one not in expired]


def _fraction_of_limit_used(expired: list[Sibling], new_bytes: int) -> float:
    size_bytes = new_bytes + sum([len(one.value) for one in expired])
    return max(len(expired) / EXPIRED_STRINGS_MAX, size_bytes / EXPIRED_STRINGS_BYTES_MAX)


def require_room_for_elements(expired: Elements) -> None:
    """Raise `CallerError` if `expired` has too many elements of a counter or a HyperLogLog. Other types have their own
    limits."""
    sums, sketches = elements_of_type(expired, COUNTER), elements_of_type(expired, HYPERLOGLOG)
    if len(sums) > EXPIRED_SUMS_MAX or len(sketches) > EXPIRED_SKETCHES_MAX:
        raise CallerError(_TOO_MANY_EXPIRED_ERROR)


def first_gap(boundaries: list[int], rules: WriteRules) -> tuple[int, int]:
    """Find the first range between `boundaries` (HLC times) that can be dropped, because no unreachable replica can
    have received its writes. Returns (0, 0) if there is none."""
    gap, periods = (0, 0), _periods_without_contact(rules)
    for begin, end in pairwise(boundaries):
        if not _overlaps(begin, end, periods):
            gap = (gap[0] or begin, end)
        elif gap[0]:
            break
    return gap


def limit_boundaries(boundaries: list[Element]) -> list[Element]:
    """Reduce `boundaries` to `ALL_BOUNDARIES_MAX` by joining the shortest key epochs, except recent ones."""
    kept = list(boundaries)
    while len(kept) > ALL_BOUNDARIES_MAX:
        del kept[min(range(1, len(kept) - BOUNDARIES_MAX), key=lambda at: kept[at + 1].time - kept[at - 1].time)]
    return kept
