"""Cells in the algebra of records (`dotted_version_vectors`): the same rule, for each cell by itself.

What an event has left in a cell stands if the other side holds it there too, or has never heard of the event. So what
was removed stays removed without a tombstone, as long as the record lives, and a concurrent write of the cell survives.

One event may stand in many cells, and may be gone from some of them. Siblings keep that their events have actors of
their own among siblings; cells need no such rule, since no client gets a context for single cells.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Sequence
from typing import Final

from quorate.dynamo.versions.record_types import Actor, Cell, Cells, Lifetime, MarkTree, Paged, Record, VersionVector
from quorate.dynamo.versions.version_vectors import BLOCK, end_of_block
from quorate.node.crdt.elements import MARK
from quorate.node.crdt.marked_sums import joined_twins

_BLOCK_CELLS: Final = 256
"""A power of 4."""
_FEW: Final = 20
"""If more than one cell in so many has changed, all are sorted again."""
_TREES: Final = (Paged, MarkTree)


def sync_cells(left: Record, right: Record) -> Cells:
    """What stands in the cells of either: the very object of `left`, or else of `right`, if it equals that."""
    mine, theirs = left.cells, right.cells
    if mine == theirs:
        return mine
    assert not any(type(cell.value) in _TREES for cell in mine[-3:] + theirs[-3:]), "see `node.pages.merge`"
    only_mine, others = differences(mine, theirs)
    only_theirs = {place_of(cell): cell for cell in others}
    lost: list[Cell] = []
    gained: list[Cell] = []
    for cell in only_mine:
        twin = only_theirs.pop(place_of(cell), None)
        if twin is not None:
            both = joined_twins(cell, twin) or _rewritten_claim(cell, twin)
            if both is None:
                # Only after a store was brought back from a copy behind our back: both sides must choose alike.
                both = twin if repr(twin.value) > repr(cell.value) else cell
            if both != cell:
                lost.append(cell)
                gained.append(both)
        elif right.clock.get(cell.actor, 0) >= cell.counter:
            lost.append(cell)
    gained += [cell for cell in only_theirs.values() if left.clock.get(cell.actor, 0) < cell.counter]
    if not gained and not lost:
        return mine
    merged = _changed(mine, lost, gained)
    return theirs if merged == theirs else merged


def _rewritten_claim(cell: Cell, twin: Cell) -> Cell | None:
    """Of two forms of one lifetime cell, the one that a conversion has rewritten (`node.buckets.conversion_rules`)."""
    one, other = cell.value, twin.value
    if not isinstance(one, Lifetime) or not isinstance(other, Lifetime):
        return None
    return twin if (twin.time, _extent(other)) > (cell.time, _extent(one)) else cell


def _extent(claim: Lifetime) -> tuple[bool, int, int, bool, bool]:
    return (not claim.expiry_ms, claim.expiry_ms, -claim.since, claim.own, claim.keeps_expired)


def differences(mine: Cells, theirs: Cells) -> tuple[list[Cell], list[Cell]]:
    """The cells that only one of both has, in their order.

    Two versions of a large collection differ in a few cells, so whole blocks are compared first.
    """
    only_mine: list[Cell] = []
    only_theirs: list[Cell] = []
    at = at_theirs = 0
    size = _BLOCK_CELLS
    while at < len(mine) and at_theirs < len(theirs):
        block = mine[at : at + size]
        if block == theirs[at_theirs : at_theirs + size]:
            at += len(block)
            at_theirs += len(block)
            size = min(4 * size, _BLOCK_CELLS)
        elif size > 1:
            size //= 4
        else:
            place, their_place = place_of(mine[at]), place_of(theirs[at_theirs])
            if place <= their_place:
                only_mine.append(mine[at])
                at += 1
            if their_place <= place:
                only_theirs.append(theirs[at_theirs])
                at_theirs += 1
    return only_mine + list(mine[at:]), only_theirs + list(theirs[at_theirs:])


def _changed(cells: Cells, lost: list[Cell], gained: list[Cell]) -> Cells:
    """`cells` without the `lost` ones, and with those `gained`."""
    if len(lost) + len(gained) > len(cells) // _FEW:
        gone = set(lost)
        return tuple(sorted([cell for cell in cells if cell not in gone] + gained, key=place_of))
    changed = list(cells)
    for cell in lost:
        del changed[bisect_left(changed, place_of(cell), key=place_of)]
    for cell in gained:
        insort(changed, cell, key=place_of)
    return tuple(changed)


def place_of(cell: Cell) -> tuple[bytes, Actor, int]:
    """By which cells are ordered; no two of a record have the same."""
    return (cell.name, cell.actor, cell.counter)


def unseen_cells(cells: Cells, seen: VersionVector) -> Cells:
    """The cells that a writer who has seen `seen` does not know, and so does not replace. Without marks."""
    if not cells:
        return cells
    return tuple(
        [cell for cell in cells if end_of_block(seen.get(cell.actor, 0)) < cell.counter and cell.name[:1] != MARK]
    )


def before_each(cells: Sequence[Cell], clock: VersionVector) -> VersionVector:
    """`clock` without the events of `cells`, and all later ones of their actors."""
    lowered = dict(clock)
    for cell in cells:
        before = end_of_block(cell.counter) - BLOCK
        if before < lowered.get(cell.actor, 0):
            lowered[cell.actor] = before
    return {actor: counter for actor, counter in lowered.items() if counter}
