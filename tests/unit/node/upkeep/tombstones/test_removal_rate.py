"""The removal of many keys at a time: its rate in simulated time, its bounds, and the backlog."""

import pytest
from msgspec.structs import replace

from quorate.base.limits import SCAN_CHUNK_BYTES
from quorate.base.ports import Space
from quorate.net.waits import run
from quorate.node.upkeep.tombstones import collector
from quorate.node.upkeep.tombstones import sweep as sweep_module
from quorate.replica.tombstones.messages import Collect, CollectAsk
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.collecting import GRACE_HOURS, OPTIONS, QUIET_MS, collect_tombstones, put_and_delete, sweep


def cluster_with_expired_keys(
    count: int, size: int = 3, value: bytes = b"v", hours: float = GRACE_HOURS + 1
) -> SmallCluster:
    cluster = SmallCluster(size=size, options=replace(OPTIONS, expired_bytes_min=1 << 30))
    for index in range(count):
        cluster.put(1, b"%05d" % index, value, ttl_ms=1_000)
    cluster.world.run(100)
    cluster.wait(hours=hours)
    cluster.sent.clear()
    return cluster


def count_stored_records(cluster: SmallCluster) -> int:
    return sum(space == Space.DATA for engine in cluster.engines.values() for space, _ in engine.data)


def sent_collection_requests(cluster: SmallCluster) -> list[CollectAsk]:
    return [message for _, _, message in cluster.sent if isinstance(message, CollectAsk)]


def total_backlog(cluster: SmallCluster) -> int:
    return sum(
        node.upkeep.sweep.report()["backlog"] for number, node in cluster.nodes.items() if cluster.ports[number].alive
    )


@pytest.fixture
def tiny_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sweep_module, "COLLECT_BATCH_ENTRIES", 1)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.usefixtures("tiny_batches")
@pytest.mark.parametrize("size", [1, 4])
def test_hundreds_of_tombstone_removal_batches_wait_out_one_quiet_period_together(size: int) -> None:
    """Many batches begin in the same millisecond, in different partitions."""
    cluster = cluster_with_expired_keys(300, size)
    for node in cluster.nodes.values():
        run(node.upkeep.sweep.sweep_once(), lambda _: None)
    cluster.world.run(QUIET_MS + 5_000)
    assert count_stored_records(cluster) == 0
    assert cluster.counter("collections_given_up") == cluster.counter("collections_without_proof") == 0


def test_a_record_that_awaits_removal_is_not_queued_for_removal_again() -> None:
    cluster = cluster_with_expired_keys(20)
    sweep(cluster)
    asked = len(sent_collection_requests(cluster))
    sweep(cluster)
    assert len(sent_collection_requests(cluster)) == asked > 0
    assert sum(node.upkeep.sweep.report()["records_waiting"] for node in cluster.nodes.values()) == 20


def test_rewriting_one_key_of_a_removal_batch_keeps_that_key_and_removes_the_others() -> None:
    cluster = cluster_with_expired_keys(20)
    sweep(cluster)
    cluster.put(2, b"00007", b"new")
    cluster.world.run(QUIET_MS + 1_000)
    assert count_stored_records(cluster) == 3
    assert cluster.values(1, b"00007", r=3) == [b"new"]


@pytest.mark.usefixtures("tiny_batches")
def test_the_sweep_waits_while_the_removal_queue_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collector, "COLLECT_WAITING_BYTES_MAX", 1)
    cluster = cluster_with_expired_keys(40, size=1)
    run(cluster.nodes[1].upkeep.sweep.sweep_once(), lambda _: None)
    cluster.world.run(QUIET_MS / 2)
    assert 0 < len(cluster.nodes[1].upkeep.collector.waiting) < 40
    cluster.world.run(50 * QUIET_MS)
    assert count_stored_records(cluster) == 0


@pytest.mark.extended
def test_large_records_make_removal_batches_shorter() -> None:
    cluster = cluster_with_expired_keys(9, value=bytes(SCAN_CHUNK_BYTES // 2))
    collect_tombstones(cluster)
    assert max(len(question.entries) for question in sent_collection_requests(cluster)) <= 2
    assert count_stored_records(cluster) == 0


def test_a_removal_that_names_a_key_twice_keeps_the_trees_exact() -> None:
    cluster = cluster_with_expired_keys(1, size=1)
    node = cluster.nodes[1]
    (key,) = [key for space, key in cluster.engines[1].data if space == Space.DATA]
    found = node.storage.records.read(key)
    assert found is not None
    entries = [(key, found[0])] * 2
    node.peers.dispatch.deliver(
        2, Collect(1, 1_000, node.view.version, node.upkeep.collector.horizon_ms(), entries, True), 0.0
    )
    cluster.world.run(1)
    assert count_stored_records(cluster) == 0 and node.storage.trees.empty()


def test_keys_that_are_removed_on_time_do_not_count_as_backlog() -> None:
    cluster = cluster_with_expired_keys(10)
    sweep(cluster)
    assert sent_collection_requests(cluster) and total_backlog(cluster) == 0


def test_overdue_keys_count_as_backlog_until_they_are_removed() -> None:
    cluster = SmallCluster(options=OPTIONS)
    away = put_and_delete(cluster)[2]
    cluster.kill(away)
    cluster.wait(hours=2 * GRACE_HOURS)
    for _ in range(2):
        collect_tombstones(cluster)
        assert total_backlog(cluster) == 1
    cluster.join(away)
    cluster.world.run(3_000)
    sweep(cluster)
    assert total_backlog(cluster) > 0
    cluster.world.run(QUIET_MS + 1_000)
    assert count_stored_records(cluster) == total_backlog(cluster) == 0
