"""The journal makes the cost of a start, and of a repair, independent of the size of the store."""

import random
from collections import Counter

import msgspec
import pytest

from quorate.base.limits import JOURNAL_SEGMENTS_MAX
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.repair.messages import LeafKeys
from quorate.dynamo.store.journal import JOURNAL_ROW_PREFIX, PREFIX
from quorate.dynamo.versions.record import encode_record
from quorate.storage.documents import add_checksum
from tests.support.clusters.exchange_cluster import (
    numbered_keys,
    plant_record,
    put_raw,
    record_of,
    run_exchange,
    sent_messages,
    stored_bodies,
    stored_key,
)
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.clusters.tree_model import digests_in, mismatched_trees

PARTITIONS = 2


def cluster_with_keys(keys, size=2, partitions=PARTITIONS, **more):
    cluster = SmallCluster(size, partitions, NodeOptions(journal_bytes_max=4_096, record_cache_bytes=0), **more)
    plant_records(cluster, cluster.nodes, numbered_keys(keys))
    return cluster


def plant_records(cluster, numbers, keys, counter=1):
    for count, key in enumerate(keys, 1):
        for number in numbers:
            plant_record(cluster, number, key, record_of(b"v", counter=counter))
        if count % 20 == 0 or count == len(keys):
            cluster.world.run(1)


def count_reads(engine):
    """Count the rows that `engine` reads from now on, by space."""
    reads, get, scan = Counter(), engine.get, engine.scan

    def counted_get(space, key):
        reads[space] += 1
        return get(space, key)

    def counted_scan(space, *bounds):
        for row in scan(space, *bounds):
            reads[space] += 1
            yield row

    engine.get, engine.scan = counted_get, counted_scan
    return reads


def metadata_rows(cluster, prefix):
    return sorted(place for place in cluster.engines[1].data if place[0] == Space.META and place[1].startswith(prefix))


def crash_and_restart(cluster):
    cluster.kill(1)
    cluster.boot(1)


def is_exact(cluster):
    node = cluster.nodes[1]
    return not node.storage.trees.inexact_partitions() and not mismatched_trees(node, digests_in(cluster.engines[1]))


@pytest.mark.parametrize("keys", [510, pytest.param(5_100, marks=pytest.mark.extended)])
def test_recovery_from_a_power_failure_reads_no_records(keys):
    cluster = cluster_with_keys(keys, anti_entropy=True)
    cluster.world.run(5_000)
    cluster.kill(1)
    cluster.engines[1].lose_power()
    reads = count_reads(cluster.engines[1])
    cluster.join(1)
    cluster.run_until(lambda: not cluster.nodes[1].bootstrap.partitions)
    assert reads[Space.DATA] <= 2, "only to see whether the store is empty"
    assert reads[Space.META] < 50
    assert is_exact(cluster)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.extended
def test_hash_trees_match_the_records_after_a_crash_at_any_step_of_a_checkpoint(seed):
    cluster, rng = cluster_with_keys(0, size=1, partitions=64), random.Random(seed)
    for counter in range(1, 150):
        for key in rng.sample(numbered_keys(200), 10):
            plant_record(cluster, 1, key, record_of(b"v", counter=counter))
        cluster.world.step()
        if rng.random() < 0.1:
            crash_and_restart(cluster)
            assert is_exact(cluster)


def test_the_size_of_the_hash_tree_journal_stays_bounded():
    cluster = cluster_with_keys(4_000, size=1)
    assert len(metadata_rows(cluster, JOURNAL_ROW_PREFIX)) < 10
    assert len(metadata_rows(cluster, PREFIX)) < 10 + PARTITIONS * (JOURNAL_SEGMENTS_MAX + 1)


@pytest.mark.parametrize("damage", ["damaged row", "missing row", "salvaged store"])
def test_trees_are_rebuilt_if_the_journal_cannot_be_trusted(damage):
    cluster = cluster_with_keys(60, size=1)
    engine, row = cluster.engines[1], metadata_rows(cluster, JOURNAL_ROW_PREFIX)[0]
    if damage == "damaged row":
        engine.data[row] = engine.data[row][:-1]
    elif damage == "missing row":
        del engine.data[row]
    else:
        lost = stored_key(cluster, numbered_keys(1)[0])
        engine.data = {place: value for place, value in engine.data.items() if place[1] != lost}
    crash_and_restart(cluster)
    cluster.world.run(1_000)
    assert is_exact(cluster)
    crash_and_restart(cluster)
    assert is_exact(cluster), "the rebuilt trees were saved"


@pytest.mark.parametrize("stops_cleanly", [True, False])
def test_trees_include_writes_made_during_a_rollback_to_release_0_11(stops_cleanly):
    cluster = cluster_with_keys(300, size=1)
    cluster.kill(1)
    engine, trees = cluster.engines[1], cluster.nodes[1].storage.trees
    for place in metadata_rows(cluster, b"tree:"):
        del engine.data[place]
    put_raw(cluster, 1, b"written by 0.11", encode_record(record_of(b"v")))
    if stops_cleanly:
        saved = {b"tree:\0\0\0\1\0%c" % one: trees.tree(one, 1).leaves.tobytes() for one in range(PARTITIONS)}
        saved[b"tree:head"] = msgspec.msgpack.encode([3, [PARTITIONS, trees.leaf_count, 1, {}], PARTITIONS, []])
        engine.write([(Space.META, row, add_checksum(document, row)) for row, document in saved.items()])
        engine.close()
    cluster.boot(1)
    assert is_exact(cluster) == stops_cleanly
    cluster.world.run(1_000)
    crash_and_restart(cluster)
    assert is_exact(cluster)


def test_a_starting_node_knows_the_size_of_its_hint_backlog_without_reading_the_hints():
    cluster = cluster_with_keys(0)
    cluster.kill(2)
    hints = cluster.nodes[1].storage.hints
    for key in numbered_keys(30):
        hints.keep(2, stored_key(cluster, key), encode_record(record_of(bytes(50_000))), 0, 0)
    cluster.world.run(1)
    reads, size_bytes = count_reads(cluster.engines[1]), hints.size_bytes
    crash_and_restart(cluster)
    hints = cluster.nodes[1].storage.hints
    assert (reads[Space.HINTS], hints.backlog_by_replica[2].hints, hints.size_bytes) == (0, 30, size_bytes)
    for hint in hints.page(2, b"", 30):
        hints.remove_if_unchanged(*hint)
    cluster.world.run(1)
    crash_and_restart(cluster)
    assert not cluster.nodes[1].storage.hints.backlog_by_replica


@pytest.mark.parametrize("keys", [1_000, pytest.param(10_000, marks=pytest.mark.extended)])
def test_repair_reads_only_a_few_records_per_missed_write_at_any_store_size(keys):
    cluster = cluster_with_keys(keys)
    plant_records(cluster, [1], numbered_keys(10) + numbered_keys(10, b"only on 1"), counter=2)
    plant_records(cluster, [2], numbered_keys(20)[10:] + numbered_keys(10, b"only on 2"), counter=2)
    plant_records(cluster, [1, 2], numbered_keys(500, b"later"))
    cluster.kill(1)
    cluster.join(1)
    cluster.world.run(100)
    reads = [count_reads(engine) for engine in cluster.engines.values()]
    figures = run_exchange(cluster, 1, 2)
    assert figures.complete and stored_bodies(cluster, 1) == stored_bodies(cluster, 2)
    assert all(one[Space.DATA] < 40 * 4 for one in reads)


def test_repair_of_recent_writes_never_waits_for_a_slow_disk():
    cluster = cluster_with_keys(1_000)
    plant_records(cluster, [1], numbered_keys(40), counter=2)
    plant_records(cluster, [2], numbered_keys(80)[40:], counter=2)
    plant_records(cluster, [1, 2], numbered_keys(300, b"later"))
    for engine in cluster.engines.values():
        engine.reads.set_latency(5)
    assert run_exchange(cluster, 1, 2).complete
    assert [engine.reads.waited_ms for engine in cluster.engines.values()] == [0, 0]
    assert stored_bodies(cluster, 1) == stored_bodies(cluster, 2)


def test_a_difference_that_is_older_than_the_journal_is_found_by_a_scan():
    cluster = cluster_with_keys(10)
    plant_records(cluster, [2], [b"old"])
    plant_records(cluster, [1, 2], numbered_keys(3_000, b"later"))
    plant_records(cluster, [2], numbered_keys(5, b"new"))
    assert run_exchange(cluster, 1, 2).complete and stored_bodies(cluster, 1) == stored_bodies(cluster, 2)
    assert sent_messages(cluster, LeafKeys)


@pytest.mark.parametrize(("value_bytes", "has_segments"), [(10, False), (40_000, True)])
def test_only_large_partitions_store_their_changed_keys(value_bytes, has_segments):
    cluster = SmallCluster(1, 4, NodeOptions(journal_bytes_max=1_024))
    for number in range(40):
        cluster.put(1, b"a rather long key %d" % number, bytes(value_bytes))
    journal = cluster.nodes[1].storage.trees.journal
    assert sum(map(len, journal.keys)) < 40
    assert any(journal.segments) == has_segments
