"""How the cells of a large collection lie in trees.

In a *paged* record, one cell stands for all cells of a type. It is named like the type, has the time of the newest of
them, and its value is a `Paged`. So code that asks only for a key's type or lifetime needs no page.

The tree has one row for each name, with all cells of that name. A sorted set has a second tree, ordered by score.

A record with trees of marks (`mark_trees`) is paged too, even if it holds a string or a tombstone.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import groupby
from operator import attrgetter
from struct import Struct
from typing import Final

import msgspec

from quorate.dynamo.versions.record import decode_record
from quorate.dynamo.versions.record_types import (
    TOMBSTONE,
    Actor,
    Cell,
    Cells,
    Counter,
    Lifetime,
    MarkTree,
    Paged,
    Record,
    UnpagedValue,
)
from quorate.node.crdt.elements import COUNTER, EXPIRY, HYPERLOGLOG, SORTED_SET, amount_in, score_of, value_of
from quorate.node.crdt.marked_sums import oldest_time
from quorate.node.expiry.key_epochs import generation_of
from quorate.node.pages import tree
from quorate.node.pages.page_set import ID_BYTES, PageSet, Row

CELL_BYTES: Final = 40
"""What a cell counts for beside its name and its value. Part of the format."""
SCORE_BYTES: Final = 8
_NEVER_PAGED: Final = (COUNTER, HYPERLOGLOG)
_SIGN: Final = 1 << 63
_ALL_BITS: Final = (1 << 64) - 1
_BITS: Final = Struct(">Q")
_SCORE: Final = Struct(">d")
_MINUS_ZERO: Final = score_of(-0.0)
_IN_PAGED_RECORDS: Final = msgspec.msgpack.encode(Paged(bytes(ID_BYTES), b"", 0, 0, 0, (), 2))[:4]

_name: Final = attrgetter("name")
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[tuple[Actor, Counter, int, UnpagedValue]]).decode

Named = dict[bytes, Cells]
"""Name → its cells."""


def can_be_paged(name: bytes) -> bool:
    return name > EXPIRY and name[:1] not in _NEVER_PAGED


def is_paged(record: Record | None) -> bool:
    return record is not None and bool(record.cells) and are_paged(record.cells)


def are_paged(cells: Cells) -> bool:
    """Either all types of a record are paged, or none is."""
    for cell in reversed(cells):
        if cell.name[:1] not in _NEVER_PAGED and cell.name != EXPIRY:
            value_type = type(cell.value)
            return value_type is Paged or value_type is MarkTree
    return False


def _trees_of(cells: Cells) -> list[Paged]:
    """Those of members, after those of marks."""
    found: list[Paged] = []
    for cell in cells if are_paged(cells) else ():
        value = cell.value
        if type(value) is Paged:
            found.append(value)
        elif type(value) is MarkTree:
            found.append(value.tree)
    return found


def roots_of(cells: Cells) -> list[bytes]:
    """Of all trees that these cells name."""
    return [root for paged in _trees_of(cells) for root in (paged.root, paged.order) if root]


def may_be_paged(body: bytes) -> bool:
    """False for nearly every encoded record that is not."""
    return _IN_PAGED_RECORDS in body


def roots_in(body: bytes) -> list[bytes]:
    """The same of an encoded record, which is rarely decoded unless it is paged. What is no record has none."""
    try:
        return roots_of(decode_record(body).cells) if may_be_paged(body) else []
    except msgspec.DecodeError:
        return []


def paged_in(cell: Cell) -> Paged:
    assert isinstance(cell.value, Paged), "the cell stands for a tree"
    return cell.value


def hidden_before(record: Record, now_ms: int) -> int:
    """The HLC time before which cells of a paged record have expired; 0: none has."""
    lifetime = record.cells[0].value
    is_plain = len(record.cells) == 2 and all(sibling.kind == TOMBSTONE for sibling in record.siblings)
    if is_plain and isinstance(lifetime, Lifetime) and not (lifetime.expiry_ms or lifetime.keeps_expired):
        return 0
    cells = [
        Cell(cell.name, cell.actor, 1, paged_in(cell).oldest) if can_be_paged(cell.name) else cell
        for cell in record.cells
    ]
    found = generation_of(Record(record.clock, record.siblings, tuple(cells)), now_ms)
    return found.since if found.expired else 0


def fanout_of(record: Record) -> int:
    """Of a paged record."""
    return _trees_of(record.cells[-1:] if can_be_paged(record.cells[-1].name) else record.cells)[-1].fanout


def paged_bytes(record: Record | None) -> int:
    """The size of the cells that a record has in pages, with its marks."""
    return 0 if record is None else sum([paged.size_bytes for paged in _trees_of(record.cells)])


def member_bytes(record: Record) -> int:
    """The same without marks."""
    cells = record.cells if is_paged(record) else ()
    return sum([cell.value.size_bytes for cell in cells if isinstance(cell.value, Paged)])


def paged_rows(record: Record | None) -> int:
    """The number of rows in the leaves of all its trees."""
    return 0 if record is None else sum([paged.count * (2 if paged.order else 1) for paged in _trees_of(record.cells)])


def by_name(cells: Iterable[Cell]) -> Named:
    return {name: tuple(group) for name, group in groupby(cells, _name)}


def cells_in(row: Row) -> Cells:
    name = row[0]
    return tuple([Cell(name, actor, counter, time, value) for actor, counter, time, value in _decode(row[1])])


def size_of(cells: Iterable[Cell]) -> int:
    size_bytes = 0
    for cell in cells:
        name, value = cell.name, cell.value
        size_bytes += len(name) + CELL_BYTES + (len(value) if isinstance(value, bytes) else 0)
    return size_bytes


def named(pages: PageSet, top: Cell, names: Iterable[bytes]) -> Named:
    """The cells of those names that exist. `top`: the cell that stands for the tree."""
    return {name: cells_in(row) for name, row in tree.find_all(pages, paged_in(top).root, names).items()}


def cells_since(pages: PageSet, top: Cell, time: int = 0) -> Cells:
    """All cells that were written at `time` or later."""
    rows = tree.written_since(pages, paged_in(top).root, time)
    return tuple([cell for row in rows for cell in cells_in(row) if cell.time >= time])


def changed(pages: PageSet, top: Cell | None, before: Named, after: Named, fanout: int) -> Cell | None:
    """The tree in which the cells `before` are replaced by those `after`. All are of one type. None: it is empty.

    `fanout` counts only for a new tree.
    """
    rows: dict[bytes, Row | None] = {}
    gone: list[Cell] = []
    new: list[Cell] = []
    for name in {**before, **after}:
        was, cells = before.get(name, ()), after.get(name, ())
        if was != cells:
            rows[name] = _row_of(cells) if cells else None
            gone += was
            new += cells
    if not rows:
        return top
    names = list(rows)
    kind = names[0][:1]
    old = Paged(tree.EMPTY, tree.EMPTY, 0, 0, 0, (), fanout) if top is None else paged_in(top)
    root = tree.edited(pages, old.root, rows, old.fanout)
    if not root:
        return None
    order = old.order
    if kind == SORTED_SET and pages.backlog is not None:
        if top is None:
            pages.backlog.clear()
        pages.backlog.update(_order_edits(names, before, after))
    elif kind == SORTED_SET:
        order = tree.edited(pages, order, _order_edits(names, before, after), old.fanout)
    _, _, count, oldest, newest = tree.summary(pages, root)
    size_bytes, writers = old.size_bytes - size_of(gone) + size_of(new), _writers(old, gone, new)
    return Cell(kind, writers[0][0], 1, newest, Paged(root, order, count, size_bytes, oldest, writers, old.fanout))


def with_order(top: Cell, order: bytes) -> Cell:
    return msgspec.structs.replace(top, value=msgspec.structs.replace(paged_in(top), order=order))


def built(pages: PageSet, cells: Cells, fanout: int) -> Cell | None:
    """A new tree with these cells of one type."""
    return changed(pages, None, {}, by_name(cells), fanout)


def split(pages: PageSet, cells: Cells, fanout: int) -> tuple[Cells, dict[bytes, Cell]]:
    """The cells that are never paged, and a tree for each other type."""
    kinds = groupby([cell for cell in cells if can_be_paged(cell.name)], lambda cell: cell.name[:1])
    if are_paged(cells):
        trees = {kind: next(group) for kind, group in kinds}
    else:
        trees = {kind: top for kind, group in kinds if (top := built(pages, tuple(group), fanout))}
    return tuple([cell for cell in cells if not can_be_paged(cell.name)]), trees


def joined(others: Iterable[Cell], more: Iterable[Cell | None]) -> Cells:
    """Cells of different names, in the order of a record."""
    return tuple(sorted([*others, *[cell for cell in more if cell is not None]], key=_name))


def unpaged(pages: PageSet, record: Record) -> Record:
    """`record` with all its cells, and without trees of marks. This reads every page."""
    if not is_paged(record):
        return record
    others, trees = split(pages, record.cells, 0)
    cells = [cell for top in trees.values() for cell in cells_since(pages, top)]
    head = [cell for cell in others if type(cell.value) is not MarkTree]
    return Record(record.clock, record.siblings, joined(head, cells))


def order_key(score: float, member: bytes = b"") -> bytes:
    """Sorts as (score, member) does."""
    bits = _BITS.unpack(score_of(score + 0.0))[0]  # Adding 0.0 turns -0.0 into 0.0, which it equals.
    return _BITS.pack(bits ^ _ALL_BITS if bits & _SIGN else bits | _SIGN) + member


def entry_in(row: Row) -> tuple[float, bytes]:
    """The score and member of a row of the second tree."""
    bits = _BITS.unpack_from(row[0])[0]
    score = _SCORE.unpack(_BITS.pack(bits ^ _SIGN if bits & _SIGN else bits ^ _ALL_BITS))[0]
    return -0.0 if row[1] else score, row[0][SCORE_BYTES:]


def _order_edits(names: list[bytes], before: Named, after: Named) -> Mapping[bytes, Row | None]:
    edits: dict[bytes, Row | None] = {}
    for name in names:
        was, cells = before.get(name), after.get(name)
        old, new = _order_row(was) if was else None, _order_row(cells) if cells else None
        if old != new:
            if old is not None:
                edits[old[0]] = None
            if new is not None:
                edits[new[0]] = new
    return edits


def _order_row(cells: Cells) -> Row:
    score = value_of(cells)
    assert isinstance(score, float), "members of a sorted set have scores"
    return (order_key(score, cells[0].name[1:]), b"-" if score_of(score) == _MINUS_ZERO else b"", 1, 0, 0)


def _row_of(cells: Cells) -> Row:
    first = cells[0]
    time, value = first.time, first.value
    if len(cells) == 1 and (value is None or isinstance(value, bytes)):
        return (first.name, _encode([(first.actor, first.counter, time, value)]), 1, time, time)
    item = _encode([(cell.actor, cell.counter, cell.time, cell.value) for cell in cells])
    return (cells[0].name, item, 1, min([oldest_time(cell) for cell in cells]), max([cell.time for cell in cells]))


def _writers(old: Paged, gone: list[Cell], new: list[Cell]) -> tuple[tuple[Actor, int, int], ...]:
    has_one_writer = len(gone) == 1 == len(new) and gone[0].actor == new[0].actor
    if has_one_writer and (amount_in(gone[0].value) is None) == (amount_in(new[0].value) is None):
        return old.writers
    counts = {actor: [cells, sums] for actor, cells, sums in old.writers}
    for step, changed_cells in ((-1, gone), (1, new)):
        for cell in changed_cells:
            count = counts.setdefault(cell.actor, [0, 0])
            count[0] += step
            if amount_in(cell.value) is not None:
                count[1] += step
    return tuple([(actor, cells, sums) for actor, (cells, sums) in sorted(counts.items()) if cells])
