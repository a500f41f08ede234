"""The time of syncs is measured without the delays of the event loop."""

import pytest

from quorate.storage.sync_timer import SLOW_SYNC_MS, TICK_MS
from tests.support.clusters.small_cluster import SmallCluster


@pytest.fixture
def node():
    """A lone node, whose syncs wait in `held_syncs`."""
    cluster = SmallCluster(1)
    cluster.world.run(3_000)
    cluster.engines[1].held_syncs = []
    return cluster, cluster.nodes[1].storage.sync_timer, cluster.engines[1].held_syncs


def test_one_slow_sync_for_many_requests_counts_once(node):
    cluster, timer, held = node
    for _ in range(20):
        timer.sync(lambda error: None)
    cluster.world.run(500)
    assert timer.waiting_ms == pytest.approx(500, abs=TICK_MS)
    for done in held:
        done(None)
    assert (timer.waiting_ms, timer.median_ms) == (0, 0)
    assert timer.last_ms == pytest.approx(500, abs=TICK_MS)


def test_a_busy_event_loop_is_not_a_slow_disk_and_hides_no_hang(node):
    cluster, timer, _ = node

    def run_long_iterations(count):
        for _ in range(count):
            cluster.ports[1].pause(cluster.world.loop.now_us + 200_000)
            cluster.world.run(200)

    timer.sync(lambda error: None)
    run_long_iterations(8)
    assert timer.waiting_ms < SLOW_SYNC_MS
    run_long_iterations(30)
    assert timer.waiting_ms > 2_000
