"""Redis clients neither see nor damage the keys of tables and functions."""

import pytest

from quorate.data import listing
from tests.support.clusters.table_cluster import TABLE, TableCluster, item
from tests.support.protocols.cluster_client import session_of

pytestmark = pytest.mark.extended
BUCKET = f"dynamodb.{TABLE}"
LIBRARY = "#!lua name=shop\nredis.register_function('one', function() return 1 end)"


@pytest.fixture
def cluster():
    cluster = TableCluster(3)
    client = session_of(cluster, 1)
    client.call("KV.DEFAULTS", "conflicts=none", "placement=together")
    cluster.until_steady()
    cluster.create({"pk": "S"}, StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"})
    put = {"Put": {"TableName": TABLE, "Item": item(pk="a")}}
    cluster.ask("TransactWriteItems", TransactItems=[put], ClientRequestToken="token")
    assert client.call("FUNCTION", "LOAD", LIBRARY) == b"shop"
    for node in cluster.nodes:  # These batches leave internal keys too.
        session_of(cluster, node).pipeline("MULTI", "INCR own", "INCR own", "EXEC")
    cluster.world.run(1_000)
    return cluster


def test_listings_leave_internal_keys_out_unless_the_pattern_names_their_bucket(cluster, monkeypatch):
    client = session_of(cluster, 1)
    replies = client.pipeline("KEYS *", "KEYS dynamodb*", "SCAN 0 COUNT 1000", "RANDOMKEY", "DBSIZE")
    assert replies == [[b"own"], [], [b"0", [b"own"]], b"own", 1]
    assert b"db0:keys=1," in client.call("INFO", "keyspace")
    monkeypatch.setattr(listing, "LISTED_KEYS_MAX", 0)
    assert client.call("DBSIZE") == 1
    assert f"{BUCKET}:table".encode() in client.call("KEYS", f"{BUCKET}:*")


def test_no_plain_write_changes_an_internal_key(cluster):
    client = session_of(cluster, 2)
    other_database = session_of(cluster, 2)
    other_database.pipeline("SELECT 1", "SET own v")
    for name in [*client.call("KEYS", f"{BUCKET}:*"), "redis-functions:libraries"]:
        before = client.call("KV.GET", name)
        for command in [
            ("DEL", "own", name),
            ("SET", name, "v"),
            ("MSET", "own", 0, name, "v"),
            ("EXPIRE", name, 1),
            ("GETEX", name, "EX", 1),
            ("GETDEL", name),
            ("RENAME", name, "moved"),
            ("SUNIONSTORE", name, "absent"),
            ("SORT", "absent", "STORE", name),
            ("KV.DEL", name),
            ("KV.PUT", name, "v", "TYPE", "application/json"),
            ("KV.TRANSACT", "DEL", name),
            ("EVAL", "return redis.call('DEL', ARGV[1])", 0, name),
        ]:
            assert isinstance(client.call(*command), Exception), command
        assert isinstance(client.pipeline("MULTI", ("UNLINK", name), "EXEC")[-1], Exception)
        assert isinstance(other_database.call("COPY", "own", name, "DB", 0, "REPLACE"), Exception)
        assert other_database.call("SET", name, "v") == b"OK"
        assert client.call("KV.GET", name) == before
    assert client.call("GET", "own") == b"6"


def test_keys_that_are_only_named_like_a_table_stay_ordinary(cluster):
    client = session_of(cluster, 1)
    replies = client.pipeline("SET dynamodb.cache:table v", "KEYS d*", "DEL dynamodb.cache:table", "SET dynamodb:k v")
    assert replies == [b"OK", [b"dynamodb.cache:table"], 1, b"OK"]
