"""Partial sums, and the marks that make each increment count once.

An actor adds to one cell of its own for each number. That cell holds the total of a *run*: the actor's increments since
it last saw a reset. A reset (SET, DEL, HSET, ZREM, ...) removes the cells that it sees. But the actor may continue the
run before it hears of the reset, and its new cell holds the whole total again. So the reset leaves a *mark* that says
how much of the run it has seen, and readers subtract the latest mark of each run.

A HyperLogLog's sketch is a run too (`node.crdt.sketches`). Its marks have no amount.

A command that sets a lifetime leaves *checkpoints*: marks that count only when what they have seen has expired.

Marks are cells, so they merge like all others. Their number is bounded:
- An actor needs none for its own runs. A key that is always written at the same node has no marks.
- There is one mark and one checkpoint for each run, and several only if they were written concurrently.
- An actor removes the marks of its runs that have ended.
- Marks of actors that never write again would stay. So of those older than `MARKS_KEPT_MS`, a write keeps only the
  latest `OLD_MARKS_MAX`, if all replicas have been reachable for `REPAIR_MS`.
- All marks of a key take at most `CELLS_BYTES_MAX`. To make room, a write drops those that every replica has had
  `DELIVERY_MS` to answer, or `CATCH_UP_MS` if one may have been away since. If that is not enough, it is refused.
The mark of a run that the record still holds is never dropped, because readers need it.

A paged collection keeps all but a few marks in trees instead (`node.pages.mark_trees`).

A context carries the totals that its reader saw. If they do not fit, it is flagged `PARTIAL`, and the coordinator takes
them from its own record. It refuses the write if that record is older than the context, or a run has grown since.

A register has no runs: its plain sums all count as run 0, and it leaves no marks. After a change of `conflicts`, nobody
can tell how much of such a sum an earlier reader has seen. So the sum is never continued, and a context that lacks it
is refused. The same holds for the sums of feature level 1.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from operator import attrgetter
from struct import Struct
from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.base.errors import CallerError
from quorate.base.limits import CELLS_BYTES_MAX
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import (
    PARTIAL,
    Actor,
    Cell,
    Cells,
    Context,
    Dot,
    Lifetime,
    Mark,
    MarkedSum,
    Paged,
    Record,
    Sum,
)
from quorate.dynamo.versions.version_vectors import descends, end_of_block
from quorate.node.crdt.elements import (
    COUNTER,
    EXPIRY,
    HASH,
    HYPERLOGLOG,
    MARK,
    SORTED_SET,
    amount_in,
    cells_of,
    lifetime_cells,
    value_cells,
)
from quorate.node.crdt.hyperloglog import REGISTERS
from quorate.node.crdt.marked_sums import rest_of
from quorate.node.crdt.sketches import has_log, sketch_in
from quorate.node.pages.layout import are_paged

MARKS_KEPT_MS: Final = 30 * 86_400_000
OLD_MARKS_MAX: Final = 64
REPAIR_MS: Final = 86_400_000
"""The time that repair gets to deliver the runs of a replica that has returned."""
DELIVERY_MS: Final = 60_000
"""The time in which a reset reaches the replicas that are reachable, and their concurrent increments arrive here."""
CATCH_UP_MS: Final = 600_000
"""The time that a replica gets after its return, before marks that it may have missed are dropped for room."""
CONTEXT_SUMS_MAX: Final = 100
"""The context of a collection with more cells carries no totals. They would not fit into a token."""
_MARK_BYTES: Final = 70
"""What a mark takes beside the name of its cell."""
_TOO_MANY_MARKS: Final = (
    "this write affects too many counters that another node may be increasing, so increments could count twice. Remove "
    "members with HDEL or ZREM, up to 50000 a minute, when all replicas have been reachable for ten minutes; or remove "
    "all keys with `quorate bucket delete`"
)

Run = tuple[bytes, Actor, int]
"""The cell's name, the actor, and `Sum.run`."""

_name: Final = attrgetter("name")
_time: Final = attrgetter("time")
_MARK_NAME: Final = Struct(">QQQ?")


def run_of(cell: Cell) -> Run:
    """The run of a partial sum or a sketch."""
    value = cell.value
    return (cell.name, cell.actor, value.run if isinstance(value, Sum) else sketch_in(cell).run if has_log(cell) else 0)


def is_run(cell: Cell) -> bool:
    """False if `cell` was assigned."""
    return _total_in(cell) is not None


def mark_cells(cells: Cells) -> Cells:
    """The cells that hold marks."""
    for at in range(len(cells)):
        if name := cells[at].name:
            return () if name >= EXPIRY else cells[at : bisect_left(cells, EXPIRY, key=_name)]
    return ()


def marks_in(cells: Cells) -> list[Mark]:
    return [cell.value for cell in mark_cells(cells) if isinstance(cell.value, Mark)]


def marks_for(cells: Iterable[Cell], reset: bool = True) -> list[Mark]:
    """The marks of a write that has seen the sums among `cells`."""
    marks = []
    for cell in cells:
        amount = _total_in(cell)
        if amount is not None:
            marks.append(Mark(cell.name, cell.actor, run_of(cell)[2], cell.counter, cell.time, amount, reset))
    return marks


def _total_in(cell: Cell) -> int | float | None:
    """All that the run of a sum has added, whatever was reset. None: `cell` was assigned."""
    value = cell.value
    if isinstance(value, bytes):
        return 0 if len(value) > REGISTERS and has_log(cell) else None
    return value.total if type(value) is MarkedSum else amount_in(value)


def counting_marks(cells: Cells, since: int) -> dict[Run, Mark]:
    """The mark that readers subtract from each run. `since`: when the present generation began."""
    found: dict[Run, Mark] = {}
    for mark in marks_in(cells):
        if mark.reset or mark.time < since:
            run = (mark.name, mark.actor, mark.run)
            if run not in found or found[run].counter < mark.counter:
                found[run] = mark
    return found


def without_marked(cells: Cells, marks: dict[Run, Mark]) -> Cells:
    """`cells`, with each sum reduced to the increments that no mark has seen."""
    if not marks:
        return cells
    names = {run[0] for run in marks} if len(marks) < len(cells) else {cell.name for cell in cells}
    result: list[Cell] = []
    at = 0
    for name in sorted(names):
        begin = bisect_left(cells, name, at, key=_name)
        result += cells[at:begin]
        at = begin
        while at < len(cells) and cells[at].name == name:
            cell = cells[at]
            at += 1
            amount = _total_in(cell)
            mark = None if amount is None else marks.get(run_of(cell))
            if amount is None or mark is None:
                result.append(cell)
            elif mark.counter < cell.counter:
                result.append(Cell(name, cell.actor, cell.counter, cell.time, _rest(cell, amount, mark)))
    result += cells[at:]
    return tuple(result)


def for_register(cells: Cells, marks: dict[Run, Mark]) -> Cells:
    """`without_marked` for a register, which drops the marks. What is left of a run is a plain sum, or an earlier
    context would subtract its part again."""
    left = []
    for cell in without_marked(cells, marks):
        is_rest = isinstance(cell.value, Sum) and run_of(cell) in marks
        left.append(Cell(cell.name, cell.actor, cell.counter, cell.time, amount_in(cell.value)) if is_rest else cell)
    return tuple(left)


def _rest(cell: Cell, amount: int | float, mark: Mark) -> Sum | bytes:
    if cell.name == HYPERLOGLOG:
        return sketch_in(cell).after_reset(mark.time).encoded()
    value, rest = cell.value, rest_of(amount, mark.amount)
    if isinstance(value, MarkedSum) and value.reset > mark.counter:
        return MarkedSum(value.run, value.amount, rest, value.reset)
    return Sum(mark.run, rest)


def marks_after(
    before: Cells, new: list[Mark], values: Cells, dot: Dot, time: int, since: int, in_touch_ms: int | None
) -> list[Cell]:
    """The cells of marks after the event `dot`, in their order.

    `before`: those that there were. `new`: what the event has seen. `values`: the cells of values after the event.
    `in_touch_ms`: for how long all replicas have been reachable. None: one may be cut off, and continue any run.
    Raises `CallerError` if the `new` marks do not fit.
    """
    if not before and not new:
        return []
    adds_marks, new = bool(new), new.copy()
    kept: dict[bytes, Cell] = {}
    for cell in before:
        mark = cell.value
        if isinstance(mark, Mark):
            _keep(kept, cell, mark, values, dot[0])
            if not mark.reset and mark.time < since and _last_time(mark, values) >= since:
                # The next checkpoint would replace this one, and bring expired increments back.
                new.append(Mark(mark.name, mark.actor, mark.run, mark.counter, mark.time, mark.amount, True))
    for mark in new:
        _keep(kept, Cell(_name_of(mark, mark.reset), dot[0], dot[1], time, mark), mark, values, dot[0])
    cells = list(kept.values())
    if in_touch_ms is not None and in_touch_ms >= REPAIR_MS and len(cells) > OLD_MARKS_MAX:
        cells = _without(cells, _spare(cells, values, time - (MARKS_KEPT_MS << LOGICAL_BITS))[:-OLD_MARKS_MAX])
    if not _fit(cells):
        cells = _with_room(kept, cells, values, time, in_touch_ms)
        if adds_marks and len(cells) > len(before) and not _fit(cells):
            raise CallerError(_TOO_MANY_MARKS)
    return sorted(cells, key=_name)


def may_drop_marks(cells: Cells, written: list[Cell], now_ms: int) -> bool:
    """False if a write that replaces at most the cells `written` drops no mark in `cells` for its age or for room.

    `marks_after` then looks up only the runs of the writer's marks, and of checkpoints that have begun to count.
    """
    marks = mark_cells(cells)
    old_before = (now_ms - MARKS_KEPT_MS // 2) << LOGICAL_BITS
    # Each checkpoint may add a reset, and each sum a reset and a checkpoint.
    size_bytes = sum(map(_size_of, marks)) + sum([_MARK_BYTES + len(cell.name) for cell in written])
    return 2 * size_bytes > CELLS_BYTES_MAX or any(cell.time < old_before for cell in marks)


def require_room_for_marks(count: int, name_bytes: int = 0) -> None:
    """Raise `CallerError` if no key can hold marks for so many sums. This check needs no page of a collection."""
    if count * (_MARK_BYTES + name_bytes) > CELLS_BYTES_MAX:
        raise CallerError(_TOO_MANY_MARKS)


def with_marks(before: Cells, kept: Cells, seen: tuple[Mark, ...], dot: Dot, time: int) -> Cells:
    """The cells after the put `dot`, which has `kept` some of those `before`. `seen`: the marks of its context.

    Raises `CallerError`.
    """
    standing = set(kept)
    new = [mark for mark in seen if mark.reset] + marks_for([cell for cell in before if cell not in standing])
    # The put may replace an equal mark that this node does not hold, and for which the one here was dropped elsewhere.
    carried = set(seen)
    older = tuple([cell for cell in mark_cells(before) if cell.value not in carried])
    marks = marks_after(older, new, kept, dot, time, 0, None if PARTIAL in carried else 0)
    at = bisect_left(kept, MARK, key=_name)
    return kept[:at] + tuple(marks) + kept[at:]


def resets_in(cells: Cells) -> tuple[Mark, ...]:
    """The marks of resets. A context that covers them replaces them, so it has to carry them."""
    resets = [mark for mark in marks_in(cells) if mark.reset]
    if len(resets) > CONTEXT_SUMS_MAX:
        return (*[mark for mark in resets if mark.name == COUNTER], PARTIAL)
    return tuple(resets)


def totals_in(cells: Cells) -> tuple[Mark, ...]:
    """What the context of a read carries, so that a write with it resets only the increments that were read."""
    if len(cells) <= CONTEXT_SUMS_MAX:
        totals = marks_for(cells)
        is_partial = are_paged(cells) and any(map(_has_paged_sums, cells))
    else:  # Looking at each cell would slow down every read.
        # An actor continues only its last sketch.
        last = {mark.actor: mark for mark in marks_for(cells_of(cells, HYPERLOGLOG))}
        totals = marks_for(cells_of(cells, COUNTER)) + sorted(last.values(), key=_time)[-CONTEXT_SUMS_MAX:]
        is_partial = _has_type(cells, HASH) or _has_type(cells, SORTED_SET)
    if is_partial:
        totals.append(PARTIAL)
    return resets_in(cells) + tuple(totals)


def register_totals_in(cells: Cells) -> tuple[Mark, ...]:
    """`totals_in` for a register. If its bucket becomes always writable, only a replica can tell if they still hold."""
    totals = totals_in(cells)
    if PARTIAL not in totals and (totals or (cells and cells[-1].name == HYPERLOGLOG)):
        return (*totals, PARTIAL)
    return totals


def _has_paged_sums(cell: Cell) -> bool:
    value = cell.value
    return isinstance(value, Paged) and any(writer[2] for writer in value.writers)


def _has_type(cells: Cells, kind: bytes) -> bool:
    at = bisect_left(cells, kind, key=_name)
    return at < len(cells) and cells[at].name[:1] == kind


def lacks_totals(record: Record | None, seen: Context) -> bool:
    """True if neither the context nor `record` tells how much of each run the writer has read."""
    cells = () if record is None else record.cells
    if PARTIAL in seen.marks:
        if record is None or not descends(record.clock, seen.clock):
            return True
    elif len(cells) <= CONTEXT_SUMS_MAX:  # Version 0.2 did not flag the contexts of large collections.
        return False
    carried = {(mark.name, mark.actor, mark.run) for mark in seen.marks}
    for cell in cells:
        value, known = cell.value, end_of_block(seen.clock.get(cell.actor, 0))
        if isinstance(value, Sum) and value.run <= known < cell.counter and run_of(cell) not in carried:
            return True
    return False


def misses_register_write(record: Record, seen: Context) -> bool:
    """True if a register may have rewritten sums or sketches since the read `seen`."""
    for cell in value_cells(record.cells):
        known = end_of_block(seen.clock.get(cell.actor, 0))
        if known >= cell.counter:
            continue
        if isinstance(cell.value, (int, float)) and (known or seen.marks):
            return True
        if known and cell.name == HYPERLOGLOG and _includes_sketch_read(cell, record, seen):
            return True
    return False


def _includes_sketch_read(cell: Cell, record: Record, seen: Context) -> bool:
    """A register's sketch has no log, and includes its actor's earlier ones. A copy has none either, but is new."""
    if has_log(cell):
        return False
    claims = lifetime_cells(record.cells)
    if any(isinstance(one.value, Lifetime) and one.value.since == cell.time for one in claims):
        return False
    return PARTIAL in seen.marks or any(mark.name == HYPERLOGLOG and mark.actor == cell.actor for mark in seen.marks)


def outgrows_log(record: Record, seen: Context) -> bool:
    """True if a sketch has grown since the read `seen`, and its log no longer tells by what."""
    marks = sorted([mark for mark in seen.marks if mark.name == HYPERLOGLOG], key=_time)
    read = {(mark.name, mark.actor, mark.run): mark for mark in marks}  # A run's total follows its earlier reset.
    logged = list(filter(has_log, cells_of(record.cells, HYPERLOGLOG)))
    resets = counting_marks(record.cells, 0) if logged else {}
    for cell in logged:
        sketch, mark, reset = sketch_in(cell), read.get(run_of(cell)), resets.get(run_of(cell))
        if mark is None:
            if reset is None and 0 < sketch.absorbed <= end_of_block(seen.clock.get(cell.actor, 0)) < sketch.run:
                return True  # It began after the read, and now includes a sketch that was read.
        elif (reset is None or reset.counter < mark.counter) and mark.time < sketch.logged_after:
            return True
    return False


def _name_of(mark: Mark, reset: bool) -> bytes:
    return MARK + _MARK_NAME.pack(mark.actor, mark.run, xxh3_64_intdigest(mark.name), reset)


def _keep(kept: dict[bytes, Cell], cell: Cell, mark: Mark, values: Cells, writer: Actor) -> None:
    if mark.actor == writer and _last_time(mark, values) < 0:
        return  # The writer's own run has ended, so no later total of it can turn up.
    rival = kept[cell.name].value if cell.name in kept else None
    if not isinstance(rival, Mark) or rival.counter < mark.counter:
        kept[cell.name] = cell


def _last_time(mark: Mark, values: Cells) -> int:
    """The time of the last increment of the run; -1: the run is not among `values`."""
    for cell in cells_of(values, mark.name):
        if is_run(cell) and run_of(cell) == (mark.name, mark.actor, mark.run):
            return cell.time
    return -1


def _size_of(cell: Cell) -> int:
    return _MARK_BYTES + (len(cell.value.name) if isinstance(cell.value, Mark) else 0)


def _age_order(cell: Cell) -> tuple[int, int]:
    """Of the marks of one reset, those of the most recent increments are the latest."""
    return (cell.time, cell.value.time if isinstance(cell.value, Mark) else 0)


def _fit(marks: list[Cell]) -> bool:
    return sum(map(_size_of, marks)) <= CELLS_BYTES_MAX


def _spare(marks: list[Cell], values: Cells, before: int) -> list[Cell]:
    """The marks from `before` an HLC time whose runs are not among `values`, the oldest first."""
    old = [cell for cell in marks if cell.time < before]
    spare = [cell for cell in old if isinstance(cell.value, Mark) and _last_time(cell.value, values) < 0]
    return sorted(spare, key=_age_order)


def _without(marks: list[Cell], dropped: list[Cell]) -> list[Cell]:
    names = {cell.name for cell in dropped}
    return [cell for cell in marks if cell.name not in names] if names else marks


def _is_superseded(cell: Cell, by_name: dict[bytes, Cell]) -> bool:
    """True for a checkpoint whose run has a reset that has seen as much."""
    mark = cell.value
    if not isinstance(mark, Mark) or mark.reset:
        return False
    reset = by_name.get(_name_of(mark, True))
    return reset is not None and isinstance(reset.value, Mark) and reset.value.counter >= mark.counter


def _with_room(
    by_name: dict[bytes, Cell], marks: list[Cell], values: Cells, time: int, in_touch_ms: int | None
) -> list[Cell]:
    """`marks`, without those that have to go for the others to fit, as far as any can."""
    marks = [cell for cell in marks if not _is_superseded(cell, by_name)]
    excess_bytes = sum(map(_size_of, marks)) - CELLS_BYTES_MAX
    dropped: list[Cell] = []
    spare = [] if in_touch_ms is None else _spare(marks, values, time - (DELIVERY_MS << LOGICAL_BITS))
    if in_touch_ms is not None and in_touch_ms < CATCH_UP_MS:
        spare = [cell for cell in spare if cell.time >= time - (in_touch_ms << LOGICAL_BITS)]
    for cell in spare:
        if excess_bytes <= 0:
            break
        excess_bytes -= _size_of(cell)
        dropped.append(cell)
    return _without(marks, dropped)
