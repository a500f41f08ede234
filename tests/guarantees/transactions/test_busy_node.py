"""A command on many keys finishes, although a busy node admits fewer requests at a time than it has keys."""

import pytest

from quorate.base.options import NodeOptions
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import session_of

KEYS = [f"b:k{number}" for number in range(100)]


@pytest.mark.parametrize("conflicts", ["none", "siblings"])
def test_a_command_with_more_keys_than_the_node_holds_requests_finishes(conflicts):
    cluster = RedisCluster(f"conflicts={conflicts}", options=NodeOptions(in_flight_requests_max=32))
    client = session_of(cluster, 1)
    assert client.call("MSET", *[word for key in KEYS for word in (key, "v")]) == b"OK"
    assert client.call("MGET", *KEYS) == [b"v"] * len(KEYS)
    assert client.call("DEL", *KEYS) == len(KEYS)
