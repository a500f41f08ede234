"""A cursor returns each row once, in slices that wait for the disk only briefly."""

from __future__ import annotations

import pytest

from quorate.base.ports import Space
from quorate.storage.scans import Cursor
from quorate_testing.sim.slow_reads import ROWS_PER_BLOCK
from tests.unit.small_cluster import SmallCluster


@pytest.mark.parametrize("releases", [False, True])
@pytest.mark.parametrize(("read_ms", "rows_max"), [(0, 10), (5, ROWS_PER_BLOCK)])
def test_a_cursor_returns_its_range_in_bounded_slices(read_ms, rows_max, releases):
    engine, rows = SmallCluster(1).engines[1], [(b"%02d" % number, b"v") for number in range(50)]
    engine.write([(Space.HINTS, *row) for row in rows])
    engine.reads.set_latency(read_ms)
    cursor, slices, rested_ms = Cursor(engine, Space.HINTS, b"05", b"40"), [], 0
    while not cursor.is_done:
        slices.append(cursor.read(10))
        rested_ms += cursor.rest_ms
        if releases:
            cursor.release()
    assert [row for one in slices for row in one] == rows[5:40]
    assert max(map(len, slices)) <= rows_max
    assert rested_ms == 3 * engine.reads.waited_ms
