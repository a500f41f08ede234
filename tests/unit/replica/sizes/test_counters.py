"""Nodes know their sizes without reading records, whatever has happened to them."""

from functools import partial

import pytest

from quorate.base.errors import StorageError
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.base.read_only import Cause
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.membership import Join
from quorate.interface.reports.bucket_sizes import Size, SizesRequest
from quorate.interface.store import KeysRequest
from quorate.net.waits import run
from quorate.node.common.limits.messages import SizesAsk
from quorate.node.queries.listing.messages import Scan
from quorate.replica.sizes.counters import TALLIES_MAX
from quorate.storage.envelope import unpack
from quorate_testing.sim.checks.sizes import wrong_sizes
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.scenarios.bucket_commands import admin_document, delete_buckets, list_bucket_sizes

KINDS = [BucketProperties(conflicts=kind, strict=kind == "none") for kind in ("siblings", "lww", "none")]


def fill(cluster, count=10, prefix=b"k", **more):
    for number in range(count):
        cluster.put(1, prefix + b"%d" % number, b"v" * 1_000, **more)
    cluster.world.run(50)


def sizes(cluster, node=1):
    return cluster.call(cluster.nodes[node].admin.cluster_sizes)


def is_counted(cluster):
    return all(one.recount_from is None for one in cluster.nodes[1].storage.sizes.partitions)


def assert_equal_to_a_recount(cluster):
    cluster.nodes[1].storage.commits.flush()
    rows = cluster.engines[1].scan(Space.DATA, b"", b"\xff")
    assert is_counted(cluster)
    assert not list(wrong_sizes(cluster.nodes[1], {key: unpack(key, stored)[2] for key, stored in rows}))


@pytest.mark.parametrize("defaults", KINDS)
def test_deleted_and_expired_keys_become_dead_bytes(defaults):
    cluster = MembershipCluster(4, defaults=defaults)
    fill(cluster, ttl_ms=2_000)
    fill(cluster, 3)
    fill(cluster, 2, bucket=b"redis-db-1")
    cluster.delete(1, b"k0", None)
    cluster.world.run(50)
    before = sizes(cluster).database(0)
    assert (before.keys, before.expiring, sizes(cluster).database(1).keys) == (9, 7, 2)
    assert 0 < before.dead_bytes < 1_000
    cluster.world.run(2_200)
    after = sizes(cluster, 4).database(0)
    assert (after.keys, after.live_bytes // 1_000) == (2, 2)
    assert after.live_bytes + after.dead_bytes == before.live_bytes + before.dead_bytes
    (listed,) = cluster.call(partial(cluster.nodes[2].admin.bucket_sizes, SizesRequest(b"b"))).buckets
    assert Size(listed.keys, listed.size_bytes, listed.dead_bytes) == after
    delete_buckets(cluster, b"b")
    assert sizes(cluster).database(0) == Size()


@pytest.mark.parametrize("journal_bytes", [500, 1 << 20])
def test_counters_survive_a_crash_without_a_recount(journal_bytes):
    cluster = MembershipCluster(1, options=NodeOptions(journal_bytes_max=journal_bytes, record_cache_bytes=0))
    fill(cluster, ttl_ms=500)
    cluster.world.run(4_000)
    assert cluster.nodes[1].admin.inspection.report().document["dead_bytes"] > 10_000
    fill(cluster, 5, ttl_ms=60_000)
    fill(cluster, 2)
    cluster.kill(1)
    cluster.boot(1)
    assert_equal_to_a_recount(cluster)


def test_many_buckets_share_a_counter_until_one_gets_properties():
    cluster = MembershipCluster(1, partitions=1)
    for number in range(60):
        cluster.put(1, b"k", b"v", bucket=b"p%d" % number)
    assert len(cluster.nodes[1].storage.sizes.partitions[0].tallies) == TALLIES_MAX + 1
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"p59", {"durability": "fsync"})))
    fill(cluster, 2, bucket=b"p59")
    cluster.world.run(2_000)
    assert (sizes(cluster).buckets[b"p59"].keys, sizes(cluster).others.keys) == (3, 59)
    assert len(list_bucket_sizes(cluster)) == 60


@pytest.mark.extended
def test_each_key_counts_once_after_a_move_and_with_a_node_down():
    cluster = MembershipCluster(3, anti_entropy=True)
    fill(cluster, 30)
    before = sizes(cluster)
    cluster.begin(1, Join(cluster.wait_to_join(4).name))
    cluster.until_steady()
    assert sizes(cluster, 4) == before
    cluster.kill(2)
    assert sizes(cluster) == before
    assert_equal_to_a_recount(cluster)


def test_an_idle_cluster_asks_for_no_sizes():
    cluster = MembershipCluster(3)
    cluster.world.run(3_000)
    assert not cluster.count_sent(SizesAsk)


def test_a_node_whose_disk_has_failed_does_not_count_for_the_cluster():
    cluster = MembershipCluster(3)
    cluster.engines[3].failure = StorageError("the disk is gone")
    fill(cluster, 30)
    # Quotas and metrics accept an older answer, for which the replicas' counts are not compared.
    assert cluster.call(partial(run, cluster.nodes[1].router.sizes.collect(age_ms_max=1))).others.keys == 30


@pytest.mark.parametrize("cause", [Cause.DISK_FULL, Cause.NEARLY_FULL])
def test_full_nodes_count_for_the_cluster_only_if_no_others_can(cause):
    cluster = MembershipCluster(3)

    def counts():
        return [
            cluster.call(partial(run, node.router.sizes.collect(age_ms_max=1))).others.keys
            for node in cluster.nodes.values()
        ]

    fill(cluster, 10, b"early")
    cluster.world.run(100)
    for node in cluster.nodes.values():
        node.read_only_mode.enter(cause, "the disk is full")
    assert counts() == [10, 10, 10]
    for number in (1, 2):
        cluster.nodes[number].read_only_mode.remove_cause(cause)
    fill(cluster, 30)
    assert counts() == [40, 40, 40]


@pytest.mark.extended
@pytest.mark.parametrize("defaults", KINDS)
def test_a_listing_skips_the_partitions_that_have_only_dead_keys(defaults):
    cluster = MembershipCluster(3, partitions=128, defaults=defaults)
    fill(cluster, 40, ttl_ms=300)
    fill(cluster, 1, b"live")
    cluster.world.run(1_000)
    assert cluster.call(partial(cluster.nodes[1].keys, KeysRequest(b"b"))).keys == [b"live0"]
    assert sum(len(message.positions) for _, _, message in cluster.sent if isinstance(message, Scan)) == 1
