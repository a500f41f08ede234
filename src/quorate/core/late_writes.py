"""Late writes: those that a cut-off member accepts in a bucket generation which the others have already retired.

A bucket is not deleted or replaced while the members out of reach could meet its `w` (`could_acknowledge`). But a
request may ask for a lower `w`. Such a write leaves a hint for each replica that it missed. When the member learns of
the change, it copies the part of each hint that it wrote afterwards into the live bucket generation (`written_late`).

No message orders these writes and the change, so their times do. The command takes `CLOCKS_APART_MS` before and after
the time of the change. Late writes count as concurrent with the keys that are live now, and replace none of them.

A partial sum or a HyperLogLog that began before the change holds deleted and late additions in one value. It is not
copied, and the member reports its key.

Rejected: refusing writes without a recent message from a majority (one node alone must accept a write with w=1).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.core.bucket_generations import Missed
from quorate.core.causality.actor import member_of
from quorate.core.causality.cells import place_of
from quorate.core.cells import HYPERLOGLOG, MARK, amount_in
from quorate.core.pages import layout
from quorate.core.pages.page_set import PageSet
from quorate.core.record_types import Actor, Cell, Cells, Lifetime, Record
from quorate.core.sums import counting_marks, run_of, without_marked

CLOCKS_APART_MS: Final = 400
"""With clocks that differ by less, each write before the command goes, and each write after its reply stays."""
_EPOCH_BITS: Final = 48
_NO_MEMBER: Final = 0x7FFF
"""The member in the actors of copied writes. No cluster has had so many."""


def could_acknowledge(away: Collection[int], groups: Iterable[tuple[Collection[int], int]]) -> bool:
    """True if `away` has enough members of any group. Each group comes with the number that a write needs."""
    return any(sum(member in away for member in members) >= needed for members, needed in groups)


def written_late(pages: PageSet, record: Record, missed: Missed) -> tuple[Record | None, bool]:
    """What the members that missed a change wrote to `record` after it (None: nothing), and whether that is complete.
    Raises `PagesMissing`.

    The events get other actors. Their own would cover the earlier events, which a restore may have made live again.
    """

    def renamed(actor: Actor) -> Actor:
        epoch: int = xxh3_64_intdigest(b"%d %d" % (actor, missed.time)) >> (64 - _EPOCH_BITS)
        return _NO_MEMBER << _EPOCH_BITS | epoch

    actors = {actor: renamed(actor) for actor in record.clock if member_of(actor) in missed.members}
    siblings = [
        replace(one, actor=actors[one.actor])
        for one in record.siblings
        if one.actor in actors and one.time > missed.time
    ]
    late = [
        one
        for one in _cells_since(pages, record, missed.time)
        if one.actor in actors and one.time > missed.time and one.name[:1] != MARK
    ]
    is_new = any(isinstance(one.value, Lifetime) and one.value.since > missed.time for one in late)
    cells = [replace(one, actor=actors[one.actor]) for one in late if is_new or not _continues(one)]
    if not siblings and not cells:
        return None, not late
    clock = {new: record.clock[actor] for actor, new in actors.items()}
    found = Record(clock, sorted(siblings, key=lambda one: one.dot), tuple(sorted(cells, key=place_of)))
    return found, len(cells) == len(late)


def _continues(cell: Cell) -> bool:
    """True if the cell's value includes that of earlier writes."""
    return cell.name[:1] == HYPERLOGLOG or (amount_in(cell.value) is not None and run_of(cell)[2] != cell.counter)


def _cells_since(pages: PageSet, record: Record, time: int) -> Cells:
    """At least the cells from `time` on, with the resets subtracted from their sums."""
    cells = record.cells
    if layout.is_paged(record):
        others, trees = layout.split(pages, cells, 0)
        cells = layout.joined(others, [cell for top in trees.values() for cell in layout.cells_since(pages, top, time)])
    return without_marked(cells, counting_marks(cells, 0))
