"""A put of a whole collection replaces the key, so it is refused with a context, which promises to replace less."""

import pytest

from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.commands import code_or_value

PUT = ("KV.PUT", "b:k", '{"g":"new"}', "TYPE", "application/vnd.quorate.hash+json")


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(
    ("write", "read", "kept"), [("SET b:k old", "GET b:k", b"old"), ("HSET b:k f old", "HVALS b:k", [b"old"])]
)
def test_a_collection_put_with_a_context_replaces_no_unseen_value(
    conflicts: str, write: str, read: str, kept: object
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    context_of_absent_key = cluster.call(cluster.first, "KV.GET b:k")[0].decode()
    cluster.call(cluster.second, write)
    for context in ("", context_of_absent_key):
        reply = session_of(cluster, cluster.first).call(*PUT, "CTX", context)
        assert (code_or_value(reply), cluster.call(cluster.second, read)) == ("ERR", kept)
