"""Which expired values a write must keep, because an extension of their lifetime may still arrive.

That holds for a value that has just expired, and for one that the key held when contact with a replica was lost. A
write never drops such a value. If the key has no room for another, the write is refused.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import pairwise
from typing import Final

from quorate.core.causality.hybrid_logical_clock import LOGICAL_BITS
from quorate.core.causality.write_rules import SUPERSEDED_KEPT_MS, Rules
from quorate.core.cells import COUNTER, HYPERLOGLOG, has_names
from quorate.core.errors import Overloaded
from quorate.core.limits import EXPIRED_CELLS_MAX, EXPIRED_STRINGS_BYTES_MAX, EXPIRED_STRINGS_MAX
from quorate.core.record_types import TOMBSTONE, Cell, Cells, Record, Sibling

BOUNDARIES_MAX: Final = 16
"""Of recent generations. They are spread over `Rules.under_way_ms`, and generations go with their boundary."""
ALL_BOUNDARIES_MAX: Final = 64
"""With those of the generations that stay for lost contacts. Every read has to sort them."""

_RETRY_AFTER_MS: Final = 1_000
_NO_ROOM: Final = (
    "this key keeps too many expired values that another region or an unreachable replica may have prolonged; "
    "try again later, give it a longer lifetime, or replace it with SET or DEL"
)


def _was_held_at_a_loss(begin: int, end: int, rules: Rules) -> bool:
    """Can a replica that was cut off know what the key held between these HLC times?"""
    begin_ms, end_ms = begin >> LOGICAL_BITS, end >> LOGICAL_BITS
    if begin_ms <= rules.apart_since_ms:  # The node knows no earlier losses, for example from before its start.
        return True
    return any(begin_ms <= last_ms and first_ms - rules.under_way_ms < end_ms for first_ms, last_ms in rules.losses)


def _has_expired(one: Sibling, now_ms: int) -> bool:
    return one.kind != TOMBSTONE and 0 < one.expiry_ms <= now_ms


def _may_live_elsewhere(record: Record, now_ms: int, rules: Rules) -> list[Sibling]:
    """The expired strings that another replica may have prolonged."""
    times = [*sorted([one.time for one in record.siblings]), now_ms << LOGICAL_BITS]
    found = []
    for one in record.siblings:
        if _has_expired(one, now_ms):
            held_until = times[bisect_left(times, one.expiry_ms << LOGICAL_BITS, hi=len(times) - 1)]
            # Writes of cells renew a bucket's `ttl` without changing the string.
            ended_ms = held_until >> LOGICAL_BITS if has_names(record.cells) else one.expiry_ms
            is_recent = rules.has_other_regions and now_ms < ended_ms + SUPERSEDED_KEPT_MS
            if is_recent or _was_held_at_a_loss(one.time, held_until, rules):
                found.append(one)
    return found


def spared_strings(record: Record, now_ms: int, rules: Rules) -> list[Sibling]:
    """The expired strings that stay as siblings of an edit, or of a write with the context of a read."""
    if rules.last_write_wins or not (rules.apart_since_ms or rules.has_other_regions) or has_names(record.cells):
        return []
    return _may_live_elsewhere(record, now_ms, rules)


def with_room(strings: list[Sibling], record: Record, new_bytes: int, now_ms: int, rules: Rules) -> list[Sibling]:
    """Those of the record's `strings` that stay beside a new value of `new_bytes`. Raises `Overloaded`."""
    expired = [one for one in strings if _has_expired(one, now_ms)]
    if _fit(expired, new_bytes):
        return strings
    needed = [one for one in _may_live_elsewhere(record, now_ms, rules) if one in expired]
    if not _fit(needed, new_bytes):
        raise Overloaded(_NO_ROOM, _RETRY_AFTER_MS)
    return [one for one in strings if one in needed or one not in expired]


def _fit(expired: list[Sibling], new_bytes: int) -> bool:
    size_bytes = new_bytes + sum([len(one.value) for one in expired])
    return len(expired) <= EXPIRED_STRINGS_MAX and size_bytes <= EXPIRED_STRINGS_BYTES_MAX


def require_room_for_cells(expired: Cells) -> None:
    """Members go into pages, so the limits of a collection apply to them. Raises `Overloaded`."""
    if len(expired) > EXPIRED_CELLS_MAX:
        unpaged = [cell for cell in expired if cell.name[:1] in (COUNTER, HYPERLOGLOG)]
        if len(unpaged) > EXPIRED_CELLS_MAX:
            raise Overloaded(_NO_ROOM, _RETRY_AFTER_MS)


def first_gap(boundaries: list[int], rules: Rules) -> tuple[int, int]:
    """The first stretch between these HLC times whose generations no cut-off replica can know; (0, 0): none."""
    gap = (0, 0)
    for begin, end in pairwise(boundaries):
        if not _was_held_at_a_loss(begin, end, rules):
            gap = (gap[0] or begin, end)
        elif gap[0]:
            break
    return gap


def thinned(boundaries: list[Cell]) -> list[Cell]:
    """Without a boundary, two generations stay or go together. The shortest are joined first, and never recent ones."""
    kept = list(boundaries)
    while len(kept) > ALL_BOUNDARIES_MAX:
        del kept[min(range(1, len(kept) - BOUNDARIES_MAX), key=lambda at: kept[at + 1].time - kept[at - 1].time)]
    return kept
