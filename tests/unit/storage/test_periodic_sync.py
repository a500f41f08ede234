"""The sync of each second: every write reaches the disk, although nothing waits for it. An idle node syncs nothing."""

from functools import partial

import pytest

from quorate.base.errors import StorageError
from quorate.base.ports import Space
from quorate.storage.periodic_sync import SYNC_INTERVAL_MS
from tests.support.clusters.redis_cluster import RedisCluster

LATEST_SYNC_MS = 1.1 * SYNC_INTERVAL_MS
KINDS = ["conflicts=siblings", "conflicts=none"]


class WatchedCluster(RedisCluster):
    """A cluster that records each node's syncs, as the engine's count of writes when they began."""

    def __init__(self, *properties: str) -> None:
        super().__init__("durability=os", *properties)
        self.syncs = {number: [engine.write_count()] for number, engine in self.engines.items()}
        for number, engine in self.engines.items():
            engine.sync = partial(self._record_sync, number, engine.sync)

    def _record_sync(self, number, sync, done) -> None:
        self.syncs[number].append(self.engines[number].write_count())
        sync(done)

    def assert_writes_so_far_are_synced_in_time(self) -> None:
        written = {number: engine.write_count() for number, engine in self.engines.items()}
        self.world.run(LATEST_SYNC_MS)
        assert [number for number, count in written.items() if self.syncs[number][-1] < count] == []


@pytest.mark.parametrize("kind", KINDS)
def test_writes_with_os_durability_are_synced_within_a_second(kind: str) -> None:
    cluster = WatchedCluster(kind)
    for number in range(3):
        assert cluster.call(cluster.first, f"SET b:k {number}; wait 330; INCR b:count") == number + 1
        cluster.assert_writes_so_far_are_synced_in_time()


def test_hints_are_synced_within_a_second() -> None:
    cluster = WatchedCluster()
    cluster.part(cluster.second)
    cluster.call(cluster.first, "SET b:k 1; wait 10; PING")
    assert cluster.fallback in cluster.hints()
    cluster.assert_writes_so_far_are_synced_in_time()


def test_writes_that_bypass_the_commit_queue_are_synced_within_a_second() -> None:
    cluster = WatchedCluster()
    cluster.world.run(3 * SYNC_INTERVAL_MS)
    cluster.engines[1].write([(Space.META, b"note", b"")])
    cluster.assert_writes_so_far_are_synced_in_time()


def test_steady_writes_cause_one_sync_a_second() -> None:
    cluster = WatchedCluster()
    cluster.call(cluster.first, "SET b:k 1; wait 2000; PING")
    before = len(cluster.syncs[cluster.first])
    cluster.call(cluster.first, "SET b:k 1; wait 100; " * 30 + "PING")
    assert len(cluster.syncs[cluster.first]) - before in (3, 4)


@pytest.mark.extended
@pytest.mark.parametrize("kind", KINDS)
def test_an_idle_cluster_syncs_nothing(kind: str) -> None:
    cluster = WatchedCluster(kind)
    cluster.call(cluster.first, "SET b:k 1; wait 60000; PING")
    before = {number: len(syncs) for number, syncs in cluster.syncs.items()}
    assert cluster.call(cluster.first, "wait 150000; GET b:k; wait 150000; GET b:k") == b"1"
    assert {number: len(syncs) for number, syncs in cluster.syncs.items()} == before


def test_a_failed_periodic_sync_makes_the_node_read_only() -> None:
    cluster = WatchedCluster()
    cluster.call(cluster.first, "SET b:k 1")
    held = cluster.engines[cluster.first].held_syncs = []
    cluster.run_until(lambda: held, limit_ms=LATEST_SYNC_MS)
    held.pop()(StorageError("the disk has failed"))
    assert cluster.nodes[cluster.first].read_only_mode.reason
