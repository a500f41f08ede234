"""Listings and ranges of `conflicts=none` buckets show what was decided, and nothing else."""

import pytest

from quorate.base.keyspace import ALL_BUCKETS
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import KeysPage, KeysRequest
from quorate.replica.consensus.messages import Accept
from quorate.values.requests import PutRequest
from tests.support.clusters.consensus_cluster import consensus_cluster
from tests.support.clusters.small_cluster import SmallCluster, messages_to, no_messages

pytestmark = pytest.mark.cheap_cases

KEY = b"{t}k"
LISTING_REQUESTS = [
    KeysRequest(b"b", b"{t}", values=True),
    KeysRequest(b"b", b"{t}", values=True, reverse=True),
    KeysRequest(b"b"),
    KeysRequest(ALL_BUCKETS),
]


def list_one_page(cluster: SmallCluster, node: int, request: KeysRequest) -> KeysPage:
    page = cluster.call(lambda reply: cluster.nodes[node].keys(request, reply))
    assert isinstance(page, KeysPage), page
    return page


@pytest.mark.parametrize("delete", [False, True])
@pytest.mark.parametrize("delay_ms", [0.2, 0.8, 1.5])
def test_a_range_shows_a_concurrent_write_only_if_it_is_decided(delete: bool, delay_ms: float) -> None:
    cluster = consensus_cluster(3)
    first, *others = cluster.preference_list(KEY)[0]
    cluster.put(first, KEY, b"decided")
    cluster.apply_tails()
    cluster.drops = messages_to(others, Accept)
    pages: list[object] = []
    cluster.nodes[first].keys(LISTING_REQUESTS[0], pages.append)
    cluster.world.run(delay_ms)
    cluster.nodes[first].put(PutRequest(b"b", KEY, b"" if delete else b"proposed", delete=delete), lambda result: None)
    cluster.run_until(lambda: bool(pages), step_ms=1)
    cluster.drops = no_messages
    cluster.kill(first)
    (page,) = pages
    assert isinstance(page, KeysPage)
    assert [result.siblings[0].value for result in page.results] in ([b"decided"], cluster.values(others[0], KEY))


@pytest.mark.sample(2)
@pytest.mark.parametrize("request_", LISTING_REQUESTS)
@pytest.mark.parametrize("delete", [False, True])
def test_a_listing_resolves_a_write_that_only_one_replica_has_accepted(request_: KeysRequest, delete: bool) -> None:
    cluster = consensus_cluster(3)
    first, second, third = cluster.preference_list(KEY)[0]
    cluster.drops = messages_to([third], Accept)
    cluster.put(first, KEY if delete else b"{t}other", b"decided")
    cluster.drops = messages_to([second, third], Accept)
    cluster.put(first, KEY, b"" if delete else b"proposed", delete=delete)
    cluster.drops = no_messages
    cluster.kill(second)
    listed = any(key.endswith(KEY) for key in list_one_page(cluster, first, request_).keys)
    cluster.come_back(second)
    cluster.kill(first)
    cluster.world.run(3_000)
    assert listed == bool(cluster.values(second, KEY))


def test_a_listing_on_a_healthy_cluster_reads_no_key_individually() -> None:
    cluster = consensus_cluster(3)
    for index in range(20):
        cluster.put(1, b"{t}%02d" % index, b"v")
        if index % 2:
            cluster.delete(1, b"{t}%02d" % index, None)
    cluster.world.run(50)
    for request in LISTING_REQUESTS:
        cluster.sent.clear()
        assert len(list_one_page(cluster, 1, request).keys) == 10
        assert not {type(message).__name__ for _, _, message in cluster.sent} & {"Read", "Prepare", "ForwardGet"}


@pytest.mark.parametrize("listing", LISTING_REQUESTS)
def test_a_cluster_with_fewer_nodes_than_r_lists_its_keys(listing: KeysRequest) -> None:
    cluster = SmallCluster(1, defaults=BucketProperties(conflicts="none", strict=True))
    cluster.put(1, KEY, b"v")
    assert len(cluster.call(lambda reply: cluster.nodes[1].keys(listing, reply)).keys) == 1
