"""A large deleted bucket is removed by ranges. Trees, counters and the cache stay exact, also after a crash."""

import pytest

from quorate.base.errors import StorageError
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.replica.range_removal import RangeRemoval
from quorate.replica.sizes.counters import TALLIES_MAX
from quorate.storage.commit_queue import no_waiter
from quorate.storage.envelope import unpack
from quorate_testing.sim.checks.sizes import wrong_sizes
from tests.support.clusters.exchange_cluster import damage_record
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.tree_model import digests_in, mismatched_trees
from tests.support.scenarios.bucket_commands import delete_buckets
from tests.support.scenarios.indexed_bucket import create_index

PREFIX = b"\0\0\x01b"


def filled(doomed=12, kept=4, buckets=2, conflicts="siblings"):
    """One node with `doomed` keys in the bucket b, and `kept` in buckets before and after it."""
    defaults = BucketProperties(n=1, r=1, w=1, conflicts=conflicts, strict=conflicts == "none")
    cluster = MembershipCluster(1, partitions=1, defaults=defaults, options=NodeOptions(small_range_records_max=1))
    for number in range(kept):
        cluster.put(1, b"k%d" % number, b"v", bucket=b"a" * (1 + number % buckets))
    for number in range(doomed):
        cluster.put(1, b"k%d" % number, b"v", ttl_ms=(0, 1, 600_000)[number % 3])
    cluster.apply_tails()
    return cluster


def record_deletions(cluster, then=lambda: None):
    deleted = []
    genuine = cluster.engines[1].delete_range

    def delete_range(space, start, *rest):
        genuine(space, start, *rest)
        if space == Space.DATA:
            deleted.append(start)
            then()

    cluster.engines[1].delete_range = delete_range
    return deleted


def delete(cluster):
    delete_buckets(cluster, b"b")
    cluster.world.run(4_000)


def assert_exact(cluster, kept):
    node = cluster.nodes[1]
    node.storage.commits.flush()
    bodies = {key: unpack(key, stored)[2] for key, stored in cluster.engines[1].scan(Space.DATA, b"", b"\1")}
    assert len(bodies) == kept and not any(key.startswith(PREFIX) for key in bodies)
    assert not node.storage.trees.inexact_partitions() and node.storage.sizes.partitions[0].recount_from is None
    assert not mismatched_trees(node, digests_in(cluster.engines[1]))
    assert not list(wrong_sizes(node, bodies))
    assert node.storage.records.read(PREFIX + b"k0") is None and not node.storage.cache.excluded


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(("kept", "buckets"), [(0, 1), (4, 2), (20, 2), (TALLIES_MAX + 4, TALLIES_MAX + 4)])
def test_a_range_deletion_needs_no_rebuild_even_after_a_crash(kept, buckets, conflicts):
    cluster = filled(12, kept, buckets, conflicts)
    deleted = record_deletions(cluster)
    delete(cluster)
    assert deleted == [PREFIX]
    assert_exact(cluster, kept)
    cluster.kill(1)
    cluster.boot(1)
    assert_exact(cluster, kept)


def test_a_small_bucket_leaves_no_range_deletion():
    cluster = filled(doomed=8)
    deleted = record_deletions(cluster)
    delete(cluster)
    assert not deleted
    assert_exact(cluster, 4)


def test_a_failure_just_after_the_range_deletion_causes_a_rebuild():
    cluster = filled()
    record_deletions(cluster, lambda: setattr(cluster.engines[1], "failure", StorageError("the disk is gone")))
    delete(cluster)
    cluster.kill(1)
    cluster.engines[1].failure = None
    cluster.join(1)
    cluster.world.run(2_000)
    assert_exact(cluster, 4)


@pytest.mark.parametrize("kept", [4, 20])
def test_only_the_smaller_side_is_read_and_its_damage_is_removed_too(kept):
    cluster = filled(kept=kept)
    damage_record(cluster, 1, b"k3")
    delete(cluster)
    assert bool(cluster.counter("records_damaged")) == (kept > 12)
    assert_exact(cluster, kept)


@pytest.mark.parametrize("kept", [4, 20])
@pytest.mark.parametrize("event", ["read", "own write", "other write", "rebuild"])
def test_work_during_the_scan_leaves_the_trees_exact(kept, event, monkeypatch):
    cluster = filled(kept=kept)
    storage = cluster.nodes[1].storage
    genuine = RangeRemoval._measure

    async def measure(*arguments):
        await genuine(*arguments)
        key = b"\0\0\x01ak0" if event == "other write" else PREFIX + b"k0"
        stored = storage.records.read(key)
        if event == "rebuild":
            storage.trees.rebuild(0)
        elif event != "read":
            storage.records.remove_read(key, stored, no_waiter, None)

    monkeypatch.setattr(RangeRemoval, "_measure", measure)
    delete(cluster)
    assert_exact(cluster, kept - (event == "other write"))


@pytest.mark.extended
def test_a_large_indexed_bucket_loses_its_index_rows():
    cluster = filled(doomed=0)
    create_index(cluster)
    for number in range(12):
        cluster.put(1, b"indexed%d" % number, b'{"n": 1}')

    def index_rows():
        return [key for key, _ in cluster.engines[1].scan(Space.META, b"", b"\xff") if b"indexed" in key]

    assert index_rows()
    delete(cluster)
    assert not index_rows()
    assert_exact(cluster, 4)
