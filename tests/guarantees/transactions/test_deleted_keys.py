"""A transaction's condition on a deleted or expired key holds until the key is written again."""

import pytest

from tests.support.clusters.redis_cluster import RedisCluster, race

REMOVALS = pytest.mark.parametrize("removal", ["DEL b:k", "wait 2000; PING"], ids=["deleted", "expired"])


def transact(context: str, value: int) -> str:
    return f"KV.TRANSACT IF b:k {context} PUT b:k {value} text/plain 0 PUT b:other {value} text/plain 0"


@REMOVALS
def test_a_context_holds_only_if_it_was_read_after_the_removal(removal: str) -> None:
    cluster = RedisCluster("conflicts=none")
    for node in (cluster.first, cluster.second, cluster.fallback):
        cluster.call(node, "SET b:k 0 PX 1000")
        before = cluster.context()
        cluster.call(node, removal)
        assert isinstance(cluster.call(node, transact(before, 1)), list)
        after = cluster.context()
        assert cluster.call(node, transact(after, 2)) == b"OK"
        assert isinstance(cluster.call(node, transact(after, 3)), list)
        assert cluster.call(node, "MGET b:k b:other") == [b"2", b"2"]


@REMOVALS
def test_only_one_of_the_transactions_that_found_the_key_removed_commits(removal: str) -> None:
    cluster = RedisCluster("conflicts=none")
    cluster.call(cluster.first, f"SET b:k 0 PX 1000; {removal}")
    context = cluster.context()
    nodes = (cluster.first, cluster.first, cluster.first, cluster.second)
    replies = race(cluster, *[(0, node, transact(context, value)) for value, node in enumerate(nodes)])
    assert replies.count(b"OK") == 1
    assert cluster.call(cluster.second, "GET b:k") == b"%d" % replies.index(b"OK")
