"""A node neither retries a write nor releases it from a wait once its client has given up."""

from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import session_of


def test_a_refused_write_is_not_retried_after_its_client_has_hung_up():
    cluster = SmallCluster(3)
    client = session_of(cluster, 1)
    cluster.nodes[1].load.in_flight += 1_000_000
    client.send("HSET b:k status pending")
    cluster.world.run(2_000)
    client.connection.eof_received()
    session_of(cluster, 2).call("HSET", "b:k", "status", "paid")
    cluster.nodes[1].load.in_flight -= 1_000_000
    cluster.world.run(2_000)
    assert session_of(cluster, 2).call("HGET", "b:k", "status") == b"paid"
