"""Two versions of a large collection are merged by what differs, with the result of going through all cells."""

from __future__ import annotations

from random import Random

import pytest

from quorate.dynamo.versions.record import Cell, Cells, Record
from quorate.node.crdt.merge import place_of, sync_cells

ACTORS = [1 << 48, 2 << 48, 3 << 48]


def random_cell(random: Random, size: int) -> Cell:
    counter = random.randrange(1, 9)
    return Cell(b"s%05d" % random.randrange(size), random.choice(ACTORS), counter, counter)


def version(cells: list[Cell], random: Random, changes: int) -> Record:
    """Without some of `cells`, and with some others."""
    kept = set(cells) - set(random.sample(cells, min(changes, len(cells))))
    kept |= {random_cell(random, len(cells) + 1) for _ in range(changes)}
    return Record({actor: random.randrange(1, 10) for actor in ACTORS}, [], tuple(sorted(kept, key=place_of)))


def merged_one_by_one(left: Record, right: Record) -> Cells:
    """A cell stands if the other side has it, too, or has not heard of its event."""
    found = set(left.cells) & set(right.cells)
    for record, other in ((left, right), (right, left)):
        found |= {cell for cell in record.cells if cell.counter > other.clock[cell.actor]}
    return tuple(sorted(found, key=place_of))


@pytest.mark.sample(8)
@pytest.mark.parametrize("changes", [0, 1, 3, 30, 500])
@pytest.mark.parametrize("size", [0, 1, 40, 256, 2_000])
def test_merges_of_any_size(size: int, changes: int) -> None:
    for seed in range(10):
        random = Random(seed)
        cells = list(dict.fromkeys([random_cell(random, size + 1) for _ in range(size)]))
        left, right = version(cells, random, changes), version(cells, random, changes)
        merged = sync_cells(left, right)
        assert merged == merged_one_by_one(left, right) == sync_cells(right, left)
        if merged == left.cells:
            assert merged is left.cells, "whoever merges can see that nothing has changed"
