"""A cursor returns each row once, in slices that wait for the disk only briefly."""

import pytest

from quorate.base.limits import COLD_REQUESTS_MAX, SCAN_WAIT_MS_MAX
from quorate.base.ports import Space
from quorate.storage.scans import Cursor, ScanQueue
from quorate_testing.sim.machine.slow_reads import ROWS_PER_BLOCK
from tests.support.clusters.small_cluster import SmallCluster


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


def test_scans_that_wait_for_the_disk_are_queued_in_order_up_to_a_limit():
    cluster, outcomes = SmallCluster(1), []
    queue = ScanQueue(cluster.nodes[1].ports)
    cluster.engines[1].reads.waited_ms += SCAN_WAIT_MS_MAX
    for number in range(COLD_REQUESTS_MAX + 1):
        queue.run(lambda may_run, number=number: outcomes.append((number, may_run)))
    assert outcomes == [(COLD_REQUESTS_MAX, False)]
    cluster.world.run(100)
    assert outcomes[1:] == [(number, True) for number in range(COLD_REQUESTS_MAX)]
