"""Bootstraps in clusters whose buckets have different replica counts."""

import pytest

from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.view import BucketView
from quorate.interface.store import KeysPage, KeysRequest
from tests.support.clusters.bootstrap_cluster import (
    KEYS,
    cluster_with_data,
    filled,
    is_marked_as_filling,
    restart_with_empty_disk,
    set_bucket,
    trees_equal,
    until_filled,
)
from tests.support.clusters.exchange_cluster import plant_record, record_of, run_exchange
from tests.support.clusters.small_cluster import SmallCluster


def test_a_key_with_one_replica_is_served_during_a_bootstrap() -> None:
    """No other replica exists to copy the key from, so waiting would not help."""
    cluster = SmallCluster(size=4, anti_entropy=True)
    set_bucket(cluster, b"one", n="1", r="1", w="1")
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"v", bucket=b"one"), PutResult)
        assert isinstance(cluster.put(1, key, b"v"), PutResult)  # Enough data to make the bootstrap take a while.
    restart_with_empty_disk(cluster, 2)
    cluster.world.run(10)
    assert not filled(cluster, 2)
    owned = [
        key for key in KEYS if cluster.nodes[2].router.place(_bucket_view(cluster, 2, b"one"), b"one", key)[1].stores
    ]
    assert owned
    for key in owned:
        gone = cluster.get(2, key, bucket=b"one")
        assert isinstance(gone, GetResult) and gone.siblings == []
        assert isinstance(cluster.put(2, key, b"again", bucket=b"one"), PutResult)
        read = cluster.get(1, key, bucket=b"one")
        assert isinstance(read, GetResult) and [sibling.value for sibling in read.siblings] == [b"again"]
    page = cluster.call(lambda reply: cluster.nodes[2].keys(KeysRequest(b"one"), reply))
    assert isinstance(page, KeysPage) and sorted(page.keys) == sorted(KEYS)
    assert not filled(cluster, 2)


def _bucket_view(cluster: SmallCluster, number: int, bucket: bytes) -> BucketView:
    return cluster.nodes[number].view.bucket(bucket)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("n", ["2", "5"])
def test_a_bootstrap_also_copies_buckets_with_a_non_default_n(n: str) -> None:
    cluster = cluster_with_data(size=5)
    set_bucket(cluster, b"special", n=n, r="2", w="2")
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"special", bucket=b"special", w=2), PutResult)
    cluster.world.run(100)
    for number in cluster.nodes:
        cluster.wipe(number)
        cluster.join(number)
        until_filled(cluster, number)
        assert trees_equal(cluster)
    for key in KEYS:
        read = cluster.get(1, key, r=2, bucket=b"special")
        assert isinstance(read, GetResult) and [sibling.value for sibling in read.siblings] == [b"special"]


@pytest.mark.extended
def test_a_bootstrap_skips_no_partition_until_it_knows_all_buckets() -> None:
    """The wiped node has not yet learned of the bucket with n=5, for which it must hold every partition."""
    cluster = cluster_with_data(size=5)
    set_bucket(cluster, b"wide", n="5", r="2", w="2")
    cluster.wipe(2)
    cluster.boot(2)
    bootstrap = cluster.nodes[2].bootstrap
    bootstrap.on_exchanged(1, in_vain=True)
    assert len(bootstrap.partitions) == cluster.ring.partitions


@pytest.mark.extended
def test_a_bootstrap_finishes_after_n_is_lowered() -> None:
    """The partition was held only for a bucket with a larger n. Once that n is lowered, no peer compares it."""
    cluster = cluster_with_data(size=5)
    set_bucket(cluster, b"wide", n="5", r="2", w="2")
    restart_with_empty_disk(cluster, 2)
    cluster.world.run(20)
    narrow = [p for p, placement in enumerate(cluster.nodes[2].view.placements_of(3)) if not placement.stores]
    listed = cluster.nodes[2].bootstrap.partitions
    assert narrow and all(partition in listed for partition in narrow)
    set_bucket(cluster, b"wide", n="3")
    until_filled(cluster, 2)
    assert not is_marked_as_filling(cluster, 2)


def test_a_bootstrap_finds_differences_by_comparing_trees() -> None:
    """A peer that was empty when asked, and has received data since, must not mark a store as complete."""
    cluster = SmallCluster(anti_entropy=True)
    plant_record(cluster, 2, b"k", record_of(b"v"))
    cluster.world.run(10)
    restart_with_empty_disk(cluster, 3)
    cluster.world.run(20)
    assert not filled(cluster, 3)
    until_filled(cluster, 3)
    while cluster.nodes[1].upkeep.anti_entropy.is_exchanging:
        cluster.world.run(10)
    run_exchange(cluster, 1, 2)
    assert cluster.values(3, b"k", r=3) == [b"v"]
