"""A listing of all buckets asks the replicas of each of them, however many they have."""

import pytest

from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.interface.store import KeysPage, KeysRequest
from quorate.node.queries.listing.messages import Scan, ScanReply
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import call

BUCKETS = (b"a", b"default", b"single")


def list_one_page(cluster: SmallCluster, node: int, limit: int = 1_000, cursor: str = "") -> KeysPage | Failure:
    request = KeysRequest(ALL_BUCKETS, limit=limit, cursor=cursor)
    found = cluster.call(lambda reply: cluster.nodes[node].keys(request, reply))
    assert isinstance(found, KeysPage | Failure)
    return found


@pytest.fixture
def cluster() -> SmallCluster:
    """Five nodes; the keys of bucket `single` have one replica, all others three."""
    cluster = SmallCluster(size=5)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"single", {"n": "1"}, reply))
    cluster.world.run(50)
    for bucket in BUCKETS:
        for index in range(8):
            cluster.put(1, b"k%d" % index, b"v", bucket=bucket)
        cluster.put(1, b"deleted", bucket=bucket)
        cluster.put(1, b"deleted", bucket=bucket, delete=True)
    return cluster


KEY_NAMES = sorted(
    [b"k%d" % index for index in range(8)] + [b"%b:k%d" % (b, i) for b in (b"a", b"single") for i in range(8)]
)


@pytest.mark.sample(1)
@pytest.mark.parametrize("node", [1, 3, 5])
@pytest.mark.parametrize("limit", [1, 5, 1_000])
def test_a_listing_of_all_buckets_returns_each_key_once_at_every_node(
    cluster: SmallCluster, node: int, limit: int
) -> None:
    found: list[bytes] = []
    cursor, pages = "", 0
    while cursor or not pages:
        page = list_one_page(cluster, node, limit, cursor)
        assert isinstance(page, KeysPage)
        assert len(page.keys) <= limit
        found += page.keys
        cursor, pages = page.cursor, pages + 1
        assert pages <= 2 * (len(KEY_NAMES) + cluster.ring.partitions)
    assert sorted(found) == KEY_NAMES


def test_a_listing_needs_no_replica_of_an_excluded_bucket(cluster: SmallCluster) -> None:
    cluster.kill(next(one for one in (2, 3, 4, 5) if any(b"single" in key for _, key in cluster.engines[one].data)))
    cluster.world.run(5_000)
    request = KeysRequest(ALL_BUCKETS, limit=1_000, among=(b"a*", b"default"))
    page = cluster.call(lambda reply: cluster.nodes[1].keys(request, reply))
    assert isinstance(page, KeysPage) and not page.cursor
    assert sorted(page.keys) == [name for name in KEY_NAMES if not name.startswith(b"single:")]


def test_a_listing_fails_instead_of_omitting_a_key_whose_only_replica_is_down(cluster: SmallCluster) -> None:
    home = next(number for number in (2, 3, 4, 5) if any(b"single" in key for _, key in cluster.engines[number].data))
    cluster.kill(home)
    results = []
    cursor = ""
    while cursor or not results:
        page = list_one_page(cluster, 1, cursor=cursor)
        results.append(page)
        cursor = page.cursor if isinstance(page, KeysPage) else ""
    assert isinstance(results[-1], Failure)
    assert results[-1].kind == "unavailable"


@pytest.mark.extended
@pytest.mark.parametrize(("pattern", "names"), [("*", [b"a:k", b"zzzzzzzzzzzz:k"]), ("z*", [b"zzzzzzzzzzzz:k"])])
def test_replicas_jump_over_the_buckets_that_are_left_out(pattern: str, names: list[bytes]) -> None:
    cluster = SmallCluster(partitions=128)
    for name in ["a:k", "zzzzzzzzzzzz:k", *[f"redis-db-1:{number}" for number in range(300)]]:
        call(cluster, "SET", name, "v")
    cluster.world.run(100)
    cluster.sent.clear()
    assert sorted(call(cluster, "KEYS", pattern)) == names
    scans = [message for _, _, message in cluster.sent if isinstance(message, Scan)]
    replies = [message for _, _, message in cluster.sent if isinstance(message, ScanReply)]
    assert sum(len(scan.positions) for scan in scans) == len(names)
    assert sum(len(scanned.keys) for reply in replies for scanned in reply.partitions) == len(names)
