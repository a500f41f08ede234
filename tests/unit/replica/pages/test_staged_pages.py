"""The pages of a key belong to the bucket epoch that a request names."""

from quorate.base.keyspace import ALL_BUCKETS, split_storage_key, stored_bucket
from tests.support.clusters.membership_cluster import MembershipCluster


def test_the_pages_of_a_bucket_being_loaded_are_not_mistaken_for_live_ones() -> None:
    cluster = MembershipCluster(1)
    node = cluster.nodes[1]
    cluster.call(lambda reply: node.admin.delete_buckets([ALL_BUCKETS], reply))
    ids = cluster.call(lambda reply: node.admin.epochs.take(b"b", "stage", 0, reply)).document
    live, staged = stored_bucket(b"b", ids["live"]), stored_bucket(b"b", ids["staged"])
    found = [split_storage_key(node.pages(bucket, b"k").key)[1] for bucket in (b"b", live, staged)]
    assert found == [live, live, staged]
