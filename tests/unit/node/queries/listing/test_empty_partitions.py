"""A listing skips empty partitions without missing any key."""

import pytest

from quorate.base.failure import Failure
from quorate.interface.store import KeysRequest
from quorate.node.queries.listing.messages import OccupiedRoots, RootsAsk, RootsReply, Scan
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import call
from tests.support.scenarios.collecting import lose_hints, put_and_delete


def list_one_page(cluster, *options):
    return cluster.call(lambda reply: cluster.nodes[1].keys(KeysRequest(b"b", *options), reply))


def list_all_keys(cluster, prefix=b"", limit=100):
    cluster.sent.clear()
    pages = [list_one_page(cluster, prefix, limit)]
    while pages[-1].cursor:
        pages.append(list_one_page(cluster, prefix, limit, pages[-1].cursor))
    return sorted(key for one in pages for key in one.keys)


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_listing_skips_partitions_without_live_keys_until_they_are_written(conflicts):
    cluster = SmallCluster(partitions=128)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": conflicts}, reply))
    cluster.world.run(3_000)
    for number in range(10):
        put_and_delete(cluster, b"%d" % number)
    assert list_all_keys(cluster) == []
    cluster.put(2, b"7", b"v")
    assert list_all_keys(cluster) == [b"7"]
    assert [len(message.positions) for _, _, message in cluster.sent if isinstance(message, Scan)] == [1]


def test_an_earlier_listing_does_not_hide_keys_from_a_later_one():
    cluster, keys = SmallCluster(size=5, partitions=128), [b"a", b"b", b"c{t}1", b"c{t}2", b"d"]
    for key in keys:
        cluster.put(1, key, b"v")
    assert list_all_keys(cluster, b"a") == [b"a"]
    assert list_all_keys(cluster, limit=1) == list_all_keys(cluster) == keys
    assert any(isinstance(message, RootsAsk) for _, _, message in cluster.sent)


def test_a_key_that_the_coordinator_has_missed_is_listed():
    cluster = SmallCluster(partitions=128)
    assert list_all_keys(cluster) == []
    cluster.isolate(1)
    cluster.put(2, b"k", b"v")
    assert isinstance(list_one_page(cluster), Failure)
    lose_hints(cluster, 2)
    cluster.heal()
    cluster.world.run(3_000)
    assert list_all_keys(cluster) == [b"k"]


def test_a_key_that_seemed_expired_is_listed_again_after_the_clock_is_corrected():
    cluster = SmallCluster(partitions=128)
    cluster.put(1, b"k", b"v", ttl_ms=60_000)
    cluster.wait(hours=1)
    assert list_all_keys(cluster) == []
    cluster.wait(hours=-1)
    assert list_all_keys(cluster) == [b"k"]


@pytest.mark.parametrize(("count", "kind"), [(3, OccupiedRoots), (40, RootsReply)])
def test_replicas_with_few_keys_send_only_the_roots_of_their_partitions(count, kind):
    cluster, keys = SmallCluster(partitions=128), sorted(b"%d" % number for number in range(count))
    for key in keys:
        cluster.put(1, key, b"v")
    assert list_all_keys(cluster) == keys
    assert cluster.count_sent(kind) == cluster.count_sent((OccupiedRoots, RootsReply)) > 0


def test_randomkey_scans_one_partition_and_reaches_many_keys():
    cluster, names = SmallCluster(partitions=8), [b"b:%d" % number for number in range(100)]
    call(cluster, "MSET", *[word for name in names for word in (name, "v")])
    found = {call(cluster, "RANDOMKEY") for _ in range(20)}
    assert len(found) > 10 and found <= set(names)
    assert {len(message.positions) for _, _, message in cluster.sent if isinstance(message, Scan)} == {1}
