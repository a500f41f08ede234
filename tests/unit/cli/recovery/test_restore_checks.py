"""A merging restore skips the buckets that were emptied after the backup."""

from functools import partial

from quorate.cli.recovery.restore_checks import SkippedBuckets
from quorate.metadata.bucket_epochs import wildcard_name
from tests.support.clusters.transaction_cluster import TransactionCluster


def test_a_merging_restore_skips_buckets_that_were_flushed_after_the_backup():
    cluster = TransactionCluster(1)
    node = cluster.nodes[1]
    backed_up = node.view.metadata
    cluster.call(partial(node.admin.flush_buckets, [wildcard_name(b"app")], spared=[b"app-kept"]))
    state = cluster.call(partial(node.admin.restores.begin, b"", 0))
    left_out = SkippedBuckets(backed_up, state)
    assert list(filter(left_out.is_replaced, [b"app", b"apple", b"app-kept", b"other"])) == [b"app", b"apple"]
