"""Listings and ranges of `conflicts=none` buckets show what was decided, and nothing else."""

from __future__ import annotations

import pytest

from quorate.base.keyspace import ALL_BUCKETS
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import KeysPage, KeysRequest
from quorate.net.messages import PeerMessage
from quorate.replica.registers.messages import Accept
from quorate.values.requests import PutRequest
from tests.unit.small_cluster import SmallCluster

KEY = b"{t}k"
LISTINGS = [
    KeysRequest(b"b", b"{t}", values=True),
    KeysRequest(b"b", b"{t}", values=True, reverse=True),
    KeysRequest(b"b"),
    KeysRequest(ALL_BUCKETS),
]


class Cluster(SmallCluster):
    """Loses proposals on request, and counts the messages."""

    def __init__(self) -> None:
        self.deaf: list[int] = []
        self.sent: list[PeerMessage] = []
        super().__init__(3, defaults=BucketProperties(conflicts="none", strict=True))

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        self.sent.append(message)
        if not (target in self.deaf and isinstance(message, Accept)):
            super().transmit(sender, target, message)

    def page(self, node: int, request: KeysRequest) -> KeysPage:
        page = self.call(lambda reply: self.nodes[node].keys(request, reply))
        assert isinstance(page, KeysPage), page
        return page


@pytest.mark.parametrize("delete", [False, True])
@pytest.mark.parametrize("delay_ms", [0.2, 0.8, 1.5])
def test_a_range_shows_a_concurrent_write_only_if_it_is_decided(delete: bool, delay_ms: float) -> None:
    cluster = Cluster()
    first, *others = cluster.preference_list(KEY)[0]
    cluster.put(first, KEY, b"decided")
    cluster.apply_tails()
    cluster.deaf = others
    pages: list[object] = []
    cluster.nodes[first].keys(LISTINGS[0], pages.append)
    cluster.world.run(delay_ms)
    cluster.nodes[first].put(PutRequest(b"b", KEY, b"" if delete else b"proposed", delete=delete), lambda result: None)
    cluster.run_until(lambda: bool(pages), step_ms=1)
    cluster.deaf = []
    cluster.kill(first)
    (page,) = pages
    assert isinstance(page, KeysPage)
    assert [result.siblings[0].value for result in page.results] in ([b"decided"], cluster.values(others[0], KEY))


@pytest.mark.sample(2)
@pytest.mark.parametrize("request_", LISTINGS)
@pytest.mark.parametrize("delete", [False, True])
def test_a_listing_resolves_a_write_that_only_one_replica_has_accepted(request_: KeysRequest, delete: bool) -> None:
    cluster = Cluster()
    first, second, third = cluster.preference_list(KEY)[0]
    cluster.deaf = [third]
    cluster.put(first, KEY if delete else b"{t}other", b"decided")
    cluster.deaf = [second, third]
    cluster.put(first, KEY, b"" if delete else b"proposed", delete=delete)
    cluster.deaf = []
    cluster.kill(second)
    listed = any(key.endswith(KEY) for key in cluster.page(first, request_).keys)
    cluster.come_back(second)
    cluster.kill(first)
    cluster.world.run(3_000)
    assert listed == bool(cluster.values(second, KEY))


def test_a_listing_on_a_healthy_cluster_reads_no_key_individually() -> None:
    cluster = Cluster()
    for index in range(20):
        cluster.put(1, b"{t}%02d" % index, b"v")
        if index % 2:
            cluster.delete(1, b"{t}%02d" % index, None)
    cluster.world.run(50)
    for request in LISTINGS:
        cluster.sent.clear()
        assert len(cluster.page(1, request).keys) == 10
        assert not {type(message).__name__ for message in cluster.sent} & {"Read", "Prepare", "ForwardGet"}


@pytest.mark.parametrize("listing", LISTINGS)
def test_a_cluster_with_fewer_nodes_than_r_lists_its_keys(listing: KeysRequest) -> None:
    cluster = SmallCluster(1, defaults=BucketProperties(conflicts="none", strict=True))
    cluster.put(1, KEY, b"v")
    assert len(cluster.call(lambda reply: cluster.nodes[1].keys(listing, reply)).keys) == 1
