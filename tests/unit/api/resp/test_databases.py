"""SELECT: databases are separate, in every state of a connection."""

import pytest

from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Clients


def test_a_pipeline_writes_each_key_in_the_database_that_was_selected_before_it() -> None:
    client = Clients(3).client()
    writes = [("RPUSH", "jobs:a", 1), ("RPUSH", "jobs:a", 2), ("EVAL", "redis.call('RPUSH', 'jobs:b', 1)", 0)]
    client.send(*writes, ("SELECT", 1), *writes, *writes, ("SELECT", 2), *writes[:2], ("RESET",), ("LLEN", "jobs:a"))
    assert client.replies(3_000)[-1] == 2
    for database, lengths in enumerate([(2, 1), (4, 2), (2, 0), (0, 0)]):
        assert client.together(("SELECT", database), ("LLEN", "jobs:a"), ("LLEN", "jobs:b")) == [b"OK", *lengths]


@pytest.mark.extended
def test_listings_and_flushes_affect_only_the_selected_database() -> None:
    clients = Clients(3)
    zero, one, two = everyone = [clients.client(node) for node in (1, 2, 3)]
    for number, client in enumerate(everyone):
        client.together(("SELECT", number), ("MSET", f"carts:{number}", 1, f"plain{number}", 1))
    for number, client in enumerate(everyone):
        names = [b"carts:%d" % number, b"plain%d" % number]
        assert sorted(client.call("KEYS", "*")) == sorted(client.call("SCAN", 0, "COUNT", 100)[1]) == names
        assert client.call("KEYS", "c?rts:*") == client.call("EVAL", "return redis.call('KEYS', 'c*')", 0) == names[:1]
        assert client.call("DBSIZE") == 2 and client.call("RANDOMKEY") in names
    assert zero.call("KV.KEYS", "redis-db-1", "PREFIX", "carts")[1] == [b"carts:1"]
    one.call("FLUSHDB")
    assert [client.call("DBSIZE") for client in everyone] == [2, 0, 2]
    zero.call("FLUSHDB")
    assert [client.call("DBSIZE") for client in everyone] == [0, 0, 2]
    one.call("FLUSHALL")
    assert two.call("DBSIZE") == 0


def test_using_a_redis_database_needs_the_rights_to_its_bucket() -> None:
    clients = Clients()
    clients.servers[1].logins.renew({"shop": user(write=("carts", "redis-db-1"), read=("redis-db-2",))})
    client = clients.client()
    client.call("AUTH", "shop", PASSWORD)
    assert client.call("SET", "carts:a", 0) == b"OK"
    assert client.together(("SELECT", 1), ("SET", "stock:a", 1), ("KEYS", "stock:*")) == [b"OK", b"OK", [b"stock:a"]]
    assert "may not write" in client.call("COPY", "stock:a", "carts:a", "DB", 2)
    assert client.together(("SELECT", 2), ("GET", "carts:a")) == [b"OK", None]
    for command in (("SET", "carts:a", 1), ("FLUSHDB",), ("KV.TRANSACT", "DEL", "carts:a")):
        assert "may not write" in client.call(*command)
    client.call("SELECT", 3)
    for command in (("GET", "carts:a"), ("KEYS", "carts:*"), ("DBSIZE",)):
        assert client.call(*command).startswith("NOPERM")
    client.call("SELECT", 0)
    assert client.call("KEYS", "*") == [b"carts:a"]
    assert client.call("EVAL", "redis.call('SELECT', 3) return redis.call('GET', 'carts:a')", 0).startswith("NOPERM")


def test_transactions_pops_and_messages_affect_only_the_selected_database() -> None:
    clients = Clients(3)
    zero, one, other = clients.client(1), clients.client(2), clients.client(3)
    one.call("SELECT", 1)
    other.together(("SELECT", 1), ("WATCH", "k"))
    zero.call("SET", "k", 5)
    assert other.together(("MULTI",), ("SELECT", 1), ("INCR", "k"), ("INCR", "j"), ("EXEC",))[-1] == [b"OK", 1, 1]
    assert other.together(("MULTI",), ("SELECT", 0), ("INCR", "k"), ("EXEC",))[-1].startswith("EXECABORT")
    one.send(("BLPOP", "jobs", 0))
    zero.call("RPUSH", "jobs", "zero")
    other.call("RPUSH", "jobs", "one")
    assert one.replies(1_000) == [[b"jobs", b"one"]]
    assert one.together(("RPUSH", "jobs", "own"), ("BLPOP", "jobs", 0)) == [1, [b"jobs", b"own"]]
    one.call("SUBSCRIBE", "news")
    zero.call("PUBLISH", "news", "for all databases")
    assert one.replies() == [[b"message", b"news", b"for all databases"]]


def test_a_copy_to_another_database_needs_write_rights_only_in_the_target() -> None:
    clients = Clients()
    clients.servers[1].logins.renew({"shop": user(write=("carts", "redis-db-1"), read=("stock",))})
    client = clients.client()
    client.together(("SET", "stock:a", 5), ("AUTH", "shop", PASSWORD))
    assert client.call("COPY", "stock:a", "stock:a", "DB", 1) == 1
    assert client.call("COPY", "stock:a", "carts:a", "REPLACE", "DB", 2).startswith("NOPERM")
    assert client.call("COPY", "stock:a", "carts:a", "DB", 16).startswith("ERR DB index is out of range")
    client.call("SELECT", 1)
    assert client.call("COPY", "stock:a", "stock:a", "DB", 0).startswith("NOPERM")
    assert client.call("COPY", "stock:a", "carts:a", "DB", 0) == 1


def with_an_always_writable_bucket(bucket: bytes) -> ClusterClient:
    cluster = TransactionCluster()
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(bucket, {"conflicts": "siblings"}, reply))
    cluster.world.run(2_000)
    return cluster.client(1)


def test_a_copy_to_a_conflicts_none_database_runs_inside_the_transaction() -> None:
    client = with_an_always_writable_bucket(b"loose")
    assert client.multi([("INCR", "b:x"), ("COPY", "b:x", "loose:y", "DB", 1), ("INCR", "b:x")]) == [1, 1, 2]
    assert client.call("EVAL", "return redis.call('COPY', KEYS[1], 'loose:z', 'DB', 1)", 1, "b:x") == 1
    assert client.call("MGET", "redis-db-1:loose:y", "redis-db-1:loose:z") == [b"1", b"2"]


def test_a_copy_to_an_always_writable_database_aborts_the_transaction() -> None:
    client = with_an_always_writable_bucket(b"redis-db-1")
    assert str(client.multi([("INCR", "b:x"), ("COPY", "b:x", "b:y", "DB", 1)])).startswith("EXECABORT")
    assert client.call("EXISTS", "b:x", "redis-db-1:b:y") == 0


def test_later_pipelined_commands_wait_for_a_copy_to_another_database() -> None:
    client = TransactionCluster().client(1)
    client.send(("SET", "b:x", 1), ("COPY", "b:x", "y", "DB", 1), ("GET", "redis-db-1:y"))
    assert client.reply() == b"1"
