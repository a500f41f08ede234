"""A value that a user has made permanent never starts to expire. All others follow their bucket's `ttl`."""

import pytest

from tests.support.clusters.small_cluster import SmallCluster
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of

pytestmark = pytest.mark.cheap_cases


def client_of(conflicts: str) -> ClusterClient:
    """Return a client of a cluster with the buckets `b` and `timed`, which has a `ttl`."""
    cluster = SmallCluster()
    client = ClusterClient(cluster, server_of(cluster, 1))
    client.call("KV.BUCKET", "b", f"conflicts={conflicts}")
    client.call("KV.BUCKET", "timed", f"conflicts={conflicts}", "ttl=50")
    cluster.world.run(2_000)
    return client


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(
    ("writes", "ttl"),
    [
        ("SET b:k 1", 50),
        ("SET b:k 1; PERSIST b:k", -1),
        ("SET b:k 1; GETEX b:k PERSIST", -1),
        ("INCR b:k; PERSIST b:k", -1),
        ("SET b:k 1 EX 9; PERSIST b:k", -1),
        ("KV.PUT b:k 1 TTL 0", -1),
    ],
)
def test_a_bucket_ttl_that_is_set_later_does_not_apply_to_permanent_values(
    conflicts: str, writes: str, ttl: int
) -> None:
    client = client_of(conflicts)
    for line in (*writes.split("; "), "KV.BUCKET b ttl=50", "INCR b:k"):
        client.call(*line.split())
    assert client.call("TTL", "b:k") == ttl


@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(("writes", "ttl"), [("SET b:k 1", 50), ("SET b:k 1 EX 9; PERSIST b:k", -1)])
def test_a_copied_value_gets_the_ttl_of_its_new_bucket_unless_it_is_permanent(
    conflicts: str, writes: str, ttl: int
) -> None:
    client = client_of(conflicts)
    for line in (*writes.split("; "), "COPY b:k timed:k"):
        client.call(*line.split())
    assert client.call("TTL", "timed:k") == ttl


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
@pytest.mark.parametrize("together", [False, True], ids=["alone", "MULTI"])
@pytest.mark.parametrize(
    ("first", "then"), [("SET b:k 1", "INCR b:k"), ("INCR b:k", "APPEND b:k 1"), ("SADD b:k 1", "SADD b:k 2")]
)
def test_persist_makes_a_key_of_any_type_permanent_even_if_it_had_no_ttl(
    conflicts: str, together: bool, first: str, then: str
) -> None:
    client = TransactionCluster().client(1)
    client.call("KV.BUCKET", "b", f"conflicts={conflicts}")
    client.call("KV.BUCKET", "timed", f"conflicts={conflicts}", "ttl=50")
    lines = ["MULTI", "PERSIST b:k", then, "EXEC"] if together else ["PERSIST b:k", then]
    for line in (first, *lines, "COPY b:k timed:k"):
        client.call(*line.split())
    assert client.call("TTL", "timed:k") == -1
