"""A service that declares its buckets and indexes whenever it starts can also start without a majority."""

import json

from hiredis import ReplyError

from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import session_of

REPEATED = [
    "KV.BUCKET b r=1 w=1",
    "KV.BUCKET stock conflicts=none",
    "KV.INDEX CREATE stock price price",
    "KV.FEED ON b",
]
NEW = ["KV.BUCKET b r=2", "KV.BUCKET other r=1", "KV.INDEX CREATE stock name name", "KV.FEED OFF b"]


def test_only_a_request_that_changes_nothing_succeeds_at_a_lone_node():
    cluster = RedisCluster(size=3)
    client = session_of(cluster, 1)
    for line in REPEATED:
        assert isinstance(client.call(*line.split()), bytes)
    cluster.world.run(3_000)
    cluster.isolate(1)
    version = cluster.nodes[1].view.version
    replies = [client.call(*line.split()) for line in REPEATED]
    assert not any(isinstance(reply, ReplyError) for reply in replies), replies
    assert json.loads(replies[0])["r"] == 1 and json.loads(replies[2])["stalled"]
    assert [index["state"] for index in json.loads(replies[2])["indexes"]] == ["ready"]
    assert all(str(client.call(*line.split())).startswith("UNAVAILABLE") for line in NEW)
    assert cluster.nodes[1].view.version == version


def test_only_a_request_that_changes_something_makes_a_ring_version():
    cluster = RedisCluster(size=3)
    for lines, node, changes in [(REPEATED, 1, True), (REPEATED, 2, False), (NEW, 3, True), (NEW, 1, False)]:
        for line in lines:
            version = cluster.nodes[node].view.version
            assert isinstance(session_of(cluster, node).call(*line.split()), bytes)
            assert (cluster.nodes[node].view.version > version) == changes, line
            cluster.world.run(1_000)
