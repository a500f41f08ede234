"""`sync` for records that may be paged. It reads only the pages in which they differ."""

from __future__ import annotations

from quorate.core.causality.cells import sync_cells
from quorate.core.causality.dotted_version_vectors import context_of, sync
from quorate.core.pages import layout, tree
from quorate.core.pages.layout import Named, cells_in, is_paged, paged_in
from quorate.core.pages.page_set import PageSet
from quorate.core.record_types import Cell, Cells, Record, VersionVector


def synced(pages: PageSet, left: Record, right: Record) -> Record:
    """The very object `left`, or else `right`, if the result equals it. Raises `PagesMissing`.

    Copies with the same cells must end with the same bytes, so the result is paged if either side is.
    """
    if not is_paged(left) and not is_paged(right):
        return sync(left, right)
    fanout = min([layout.fanout_of(side) for side in (left, right) if is_paged(side)])
    (left_cells, mine), (right_cells, theirs) = [layout.split(pages, side.cells, fanout) for side in (left, right)]
    head = sync(Record(left.clock, left.siblings, left_cells), Record(right.clock, right.siblings, right_cells))
    # The later side usually lacks little, so its tree is the one to edit.
    sides = [(mine, left.clock), (theirs, right.clock)]
    (base, clock), (other, other_clock) = sides[::-1] if context_of(left).time < context_of(right).time else sides
    trees = {
        kind: top
        for kind in sorted({*mine, *theirs})
        if (top := _merged(pages, base.get(kind), clock, other.get(kind), other_clock, fanout))
    }
    same = [
        side
        for side, cells, own in ((left, left_cells, mine), (right, right_cells, theirs))
        if (head.clock, head.siblings, head.cells, trees) == (side.clock, side.siblings, cells, own)
    ]
    if same:
        return max(same, key=is_paged)
    return Record(head.clock, head.siblings, layout.joined(head.cells, trees.values()))


def _merged(
    pages: PageSet, base: Cell | None, clock: VersionVector, other: Cell | None, other_clock: VersionVector, fanout: int
) -> Cell | None:
    if base is None:
        base, clock, other, other_clock = other, other_clock, base, clock
    assert base is not None, "one side has the type"
    if other is None:  # One side was deleted, or is new: no page has to be read.
        actors = [actor for actor, _, _ in paged_in(base).writers]
        if all(other_clock.get(actor, 0) >= clock[actor] for actor in actors):
            return None
        if not any(actor in other_clock for actor in actors):
            return base
    if paged_in(base).fanout != fanout:
        base = layout.built(pages, layout.cells_since(pages, base), fanout)
        assert base is not None
    before: Named = {}
    after: Named = {}
    for mine, theirs in tree.differences(pages, paged_in(base).root, paged_in(other).root if other else tree.EMPTY):
        held, offered = cells_in(mine) if mine else (), cells_in(theirs) if theirs else ()
        cells = _standing(held, clock, offered, other_clock)
        if cells != held:
            name = (held or offered)[0].name
            before[name], after[name] = held, cells
    return layout.changed(pages, base, before, after, fanout)


def _standing(held: Cells, clock: VersionVector, offered: Cells, other_clock: VersionVector) -> Cells:
    if held and offered:
        return sync_cells(Record(clock, [], held), Record(other_clock, [], offered))
    known = other_clock if held else clock
    return tuple([cell for cell in held or offered if known.get(cell.actor, 0) < cell.counter])
