"""A replica that has forwarded a write of elements gives its client the coordinator's final result."""

from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.record import encode_record
from quorate.values.elements.changes import ASSIGN, Change
from quorate.values.pages.page_set import PageSet
from quorate.values.versions.write_rules import WriteRules
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.paged_cluster import client
from tests.support.clusters.small_cluster import SmallCluster


def cluster_with_hash(size: int = 3, **properties) -> tuple[SmallCluster, list[int]]:
    """Return a cluster with a hash, and the replicas of b:k with the coordinator first."""
    cluster = MembershipCluster(size, defaults=BucketProperties(**properties))
    replicas = cluster.preference_list(b"k")[0]
    for value in range(2):
        client(cluster, replicas[0]).call("HSET", "b:k", "old", value)
        cluster.world.run(50)
    cluster.sent.clear()
    return cluster, replicas


def hide_a_write(cluster: SmallCluster, first: int, holder: int) -> None:
    """Store the field `hidden` only on `holder`, without any failure that the coordinator `first` could notice."""
    node = cluster.nodes[holder]
    key = node.pages(b"b", b"k").key
    found = node.storage.records.previous(key)
    changes = (Change(ASSIGN, b"hhidden", b"missed"),)
    write, marker = node.storage.element_versions.change_elements(
        found, [tuple(changes)], WriteRules(), (PageSet(), 0), -1
    )
    write.elements.apply(changes)
    node.storage.records.queue(key, encode_record(write.result()), marker, found.digest)
    cluster.world.run(1)
    assert cluster.bodies(b"k")[holder - 1] != cluster.bodies(b"k")[first - 1]
    cluster.sent.clear()


def test_the_reply_accounts_for_a_write_that_only_the_forwarding_replica_had():
    cluster, (first, second, _) = cluster_with_hash()
    hide_a_write(cluster, first, second)
    assert client(cluster, second).call("HSET", "b:k", "hidden", "replaced") == 0
    assert cluster.counter("cell_writes_in_two_rounds") == 1
