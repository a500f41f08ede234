"""Expired values that a reader has not seen, and that another region or the other side of a partition may have
prolonged. A write with the reader's context must not replace them.

For plain strings, the context names their actors (`Context.unread`), and the write lowers its clock below them, as for
any unseen sibling. That does not work for cells, because their actors have also written the cells that live. So the
context says when the generation that was read began (`Context.since`). The write keeps everything older, behind a
boundary.
"""

from __future__ import annotations

from msgspec.structs import replace

from quorate.core.causality.cell_events import Rules
from quorate.core.causality.cells import place_of
from quorate.core.causality.dotted_version_vectors import with_shown
from quorate.core.causality.hybrid_logical_clock import LOGICAL_BITS
from quorate.core.causality.version_vectors import BLOCK, end_of_block
from quorate.core.cells import LATEST, has_names, value_cells
from quorate.core.generations import boundary_at, generation_of
from quorate.core.limits import SIBLINGS_MAX
from quorate.core.pages.layout import hidden_before, is_paged
from quorate.core.record_types import TOMBSTONE, Cell, Cells, Context, Dot, Record, Sibling, VersionVector
from quorate.core.sums import totals_in


def context_without_unread(context: Context, record: Record, now_ms: int, rules: Rules) -> Context:
    """`context` is that of a read of `record` at `now_ms`."""
    if not has_names(record.cells):
        unread = rules.spared_by_patch(record, now_ms, SIBLINGS_MAX)
        if not unread:
            return context
        context = with_shown(context, without_strings(record, unread).siblings)
        return replace(context, unread=tuple([one.actor for one in unread]))
    found = generation_of(record, now_ms)
    since, unread = found.since, strings_before(record, found.since)
    if not rules.apart_since_ms and now_ms >= (since >> LOGICAL_BITS) + rules.under_way_ms:
        return context
    if not (found.expired or unread or (is_paged(record) and hidden_before(record, now_ms))):
        return context
    expired = set(found.expired)
    marks = totals_in(tuple([cell for cell in record.cells if cell not in expired]))
    context = with_shown(context, without_strings(record, unread).siblings)
    return replace(context, time=max(context.time, since), marks=marks, since=since)


def strings_before(record: Record, since: int) -> list[Sibling]:
    return [one for one in record.siblings if one.kind != TOMBSTONE and one.time < since]


def without_strings(record: Record, strings: list[Sibling]) -> Record:
    return Record(record.clock, [one for one in record.siblings if one not in strings], record.cells)


def clock_before(siblings: list[Sibling], clock: VersionVector) -> VersionVector:
    """`clock` without the events of `siblings`."""
    lowered = dict(clock)
    for one in siblings:
        lowered[one.actor] = min(lowered.get(one.actor, 0), end_of_block(one.counter) - BLOCK)
    return {actor: counter for actor, counter in lowered.items() if counter}


def with_unread(new: Record, old: Record, since: int, strings: list[Sibling], dot: Dot) -> Record:
    """The record `new` of the put `dot`, with the `strings` of `old` and its cells from before `since`."""
    standing = set(new.cells)
    cells: Cells = tuple([cell for cell in value_cells(old.cells) if cell.time < since and cell not in standing])
    if cells:
        cells = tuple(sorted((Cell(LATEST, *dot, since, boundary_at(since)), *cells, *new.cells), key=place_of))
    siblings = sorted(new.siblings + [one for one in strings if one not in new.siblings], key=lambda one: one.dot)
    return Record(new.clock, siblings, cells or new.cells)
