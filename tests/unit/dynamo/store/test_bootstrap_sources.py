"""The replicas that a bootstrapping node must compare with before it is complete."""

from collections.abc import Callable
from functools import partial

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.store.bootstrap import REPLICA_WAIT_MS
from tests.support.clusters.bootstrap_cluster import (
    KEYS,
    cluster_with_data,
    filled,
    is_marked_as_filling,
    restart_with_empty_disk,
    trees_equal,
    until_filled,
)
from tests.support.clusters.small_cluster import SmallCluster


@pytest.mark.extended
def test_a_bootstrap_waits_for_a_peer_that_is_down() -> None:
    cluster = cluster_with_data()
    cluster.kill(1)
    restart_with_empty_disk(cluster, 3)
    cluster.world.run(60_000)
    assert not filled(cluster, 3)
    assert cluster.nodes[3].bootstrap.waits_for() == [1]
    assert all(cluster.values(3, key, r=2) == [b"v-" + key] for key in KEYS), "values are read all the same"
    assert isinstance(cluster.get(2, b"none", r=2), Failure)
    cluster.join(1)
    until_filled(cluster, 3)
    assert cluster.values(2, b"none", r=3) == []


@pytest.mark.extended
def test_a_bootstrap_that_waits_for_a_peer_does_not_start_exchanges_in_a_busy_loop() -> None:
    cluster = cluster_with_data()
    cluster.kill(1)
    restart_with_empty_disk(cluster, 3)
    cluster.world.run(10_000)
    before = cluster.counter("exchanges")
    cluster.world.run(60_000)
    assert cluster.counter("exchanges") - before < 30, "one in each interval, of two nodes"


def test_a_bootstrap_needs_fewer_peers_if_the_write_quorum_is_larger() -> None:
    """A write that all three replicas have acknowledged is on each of them."""
    cluster = SmallCluster(defaults=BucketProperties(n=3, r=1, w=3), anti_entropy=True)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"v-" + key), PutResult)
    cluster.kill(1)
    restart_with_empty_disk(cluster, 3)
    until_filled(cluster, 3)
    assert all(cluster.values(3, key, r=1) == [b"v-" + key] for key in KEYS)


@pytest.mark.slow
def test_a_peer_that_is_itself_bootstrapping_does_not_count_as_a_source() -> None:
    """Two disks were lost, one after the other, and the node that has everything reboots."""
    cluster = SmallCluster(defaults=BucketProperties(n=3, r=1, w=3), anti_entropy=True)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"v-" + key), PutResult)
    cluster.kill(1)
    cluster.wipe(2)
    cluster.wipe(3)
    cluster.join(2)
    cluster.join(3)
    cluster.world.run(60_000)
    assert not filled(cluster, 2) and not filled(cluster, 3)
    assert isinstance(cluster.get(2, KEYS[0]), Failure)
    cluster.join(1)
    until_filled(cluster, 2)
    until_filled(cluster, 3)
    assert all(cluster.values(3, key) == [b"v-" + key] for key in KEYS)


def test_two_bootstrapping_nodes_do_not_wait_for_each_other() -> None:
    cluster = cluster_with_data()
    cluster.wipe(2)
    cluster.wipe(3)
    cluster.join(2)
    cluster.join(3)
    until_filled(cluster, 2)
    until_filled(cluster, 3)
    assert trees_equal(cluster)


def test_peers_with_full_disks_can_bootstrap_an_empty_disk() -> None:
    cluster = cluster_with_data()
    for number in (1, 2):
        cluster.engines[number].free = 0.0
    cluster.world.run(1_500)
    restart_with_empty_disk(cluster, 3)
    until_filled(cluster, 3)
    assert all(cluster.values(3, key) == [b"v-" + key] for key in KEYS)


def fail_disk(cluster: SmallCluster, number: int) -> None:
    cluster.nodes[number].on_disk_failed(StorageError("input/output error"))


def mute_node(cluster: SmallCluster, number: int) -> None:
    cluster.muted.add(number)


@pytest.mark.slow
@pytest.mark.parametrize("trouble", [fail_disk, mute_node])
def test_a_bootstrap_reports_that_it_waits_for_a_connected_but_failing_peer(
    trouble: Callable[[SmallCluster, int], None],
) -> None:
    cluster = cluster_with_data()
    trouble(cluster, 1)
    cluster.world.run(1_500)
    restart_with_empty_disk(cluster, 3)
    cluster.world.run(60_000)
    assert not filled(cluster, 3)
    assert cluster.nodes[3].bootstrap.waits_for() == [1]
    assert all(cluster.values(3, key, r=1) == [b"v-" + key] for key in KEYS)


def test_single_partitions_can_be_bootstrapped_again() -> None:
    cluster = cluster_with_data()
    bootstrap = cluster.nodes[3].bootstrap
    cluster.cut(1, 3)
    cluster.cut(2, 3)
    bootstrap.begin([3, 5])
    assert list(bootstrap.partitions) == [3, 5]
    cluster.kill(3)
    cluster.join(3)
    bootstrap = cluster.nodes[3].bootstrap
    assert list(bootstrap.partitions) == [3, 5], "it survives a restart"
    bootstrap.begin([4])
    assert list(bootstrap.partitions) == [3, 5, 4]
    cluster.heal()
    until_filled(cluster, 3)
    assert not is_marked_as_filling(cluster, 3)


def after_a_power_cut(durability: str = "os") -> SmallCluster:
    """Return a cluster in which n1 and n2 acknowledged a write that n3 missed, and n1 then lost it in a power
    failure."""
    cluster = SmallCluster(defaults=BucketProperties(durability=durability), anti_entropy=True)  # type: ignore[arg-type]
    cluster.cut(1, 3)
    cluster.cut(2, 3)
    before = dict(cluster.engines[1].data)
    assert isinstance(cluster.put(1, b"k", b"v", w=2), PutResult)
    cluster.world.run(50)
    cluster.kill(1)
    cluster.engines[1].data.clear()
    cluster.engines[1].data.update(before)
    cluster.engines[1].lose_power()
    cluster.heal()
    return cluster


def test_keys_that_a_power_loss_may_have_dropped_are_not_reported_as_absent() -> None:
    cluster = after_a_power_cut()
    cluster.cut(1, 2)  # The replica with the write connects last.
    cluster.cut(2, 3)
    cluster.join(1)
    for _ in range(100):
        cluster.world.run(20)
        for number in (1, 3):
            assert isinstance(cluster.call(partial(cluster.nodes[number].get, GetRequest(b"b", b"k", 2, 100))), Failure)
    cluster.heal()
    until_filled(cluster, 1)
    assert not is_marked_as_filling(cluster, 1)
    assert cluster.values(1, b"k", r=2) == [b"v"]


def test_a_store_that_may_have_lost_writes_waits_only_briefly_for_peers_that_are_down() -> None:
    """A power failure loses only a few seconds of writes, so staying available matters more than waiting."""
    cluster = after_a_power_cut()
    cluster.kill(2)
    cluster.join(1)
    cluster.world.run(1_000)
    assert not filled(cluster, 1)
    cluster.world.run(REPLICA_WAIT_MS)
    assert filled(cluster, 1)
    assert cluster.values(1, b"none", r=2) == []


def test_a_store_that_may_have_lost_writes_serves_alone_after_a_while() -> None:
    cluster = after_a_power_cut()
    cluster.kill(2)
    cluster.kill(3)
    cluster.join(1)
    cluster.world.run(REPLICA_WAIT_MS - 100)
    assert isinstance(cluster.get(1, b"none", r=1), Failure)
    cluster.world.run(200)
    assert cluster.values(1, b"none", r=1) == []


def test_a_store_that_may_have_lost_writes_stays_suspect_after_another_restart() -> None:
    cluster = after_a_power_cut()
    cluster.boot(1)
    assert not filled(cluster, 1)
    cluster.kill(1)
    cluster.join(1)
    assert not filled(cluster, 1)
    until_filled(cluster, 1)


def test_a_store_that_syncs_every_write_is_never_suspected_of_having_lost_writes() -> None:
    cluster = after_a_power_cut("fsync")
    cluster.join(1)
    assert filled(cluster, 1)
