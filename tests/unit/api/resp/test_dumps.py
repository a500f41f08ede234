"""RESTORE recreates the value that DUMP has read, in any kind of bucket."""

import pytest
from xxhash import xxh3_64_digest

from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.scenarios.isolated_sessions import CONFLICTS_NONE, Clients

ALWAYS_WRITABLE = BucketProperties(n=1, r=1, w=1)
CASES_FOR_ANY_BUCKET = [
    (("SET", b"\xff\n"), ("GET",)),
    (("INCRBY", 7), ("INCR",)),
    (("HSET", b"\xff", "", "n", 1), ("HGETALL",)),
    (("SADD", *range(100)), ("SMEMBERS",)),
    (("ZADD", "-inf", "a", 0.1, "b"), ("ZRANGE", 0, -1, "WITHSCORES")),
    (("PFADD", "a", "b"), ("PFCOUNT",)),
]
LIST_AND_STREAM_CASES = [(("RPUSH", "b", "a"), ("LRANGE", 0, -1)), (("XADD", "1-1", "f", "v"), ("XRANGE", "-", "+"))]


@pytest.mark.parametrize(
    ("bucket", "cases"),
    [(ALWAYS_WRITABLE, CASES_FOR_ANY_BUCKET), (CONFLICTS_NONE, CASES_FOR_ANY_BUCKET + LIST_AND_STREAM_CASES)],
    ids=["siblings", "none"],
)
def test_dump_and_restore_move_each_type_to_another_cluster(bucket, cases):
    source, target = Clients().client(), Clients(defaults=bucket).client()
    for (write, *written), (read, *options) in cases:
        source.call(write, write, *written)
        payload = source.call("DUMP", write)
        assert target.call("RESTORE", write, 0, payload) == b"OK"
        assert target.call("RESTORE", write, 0, payload).startswith("BUSYKEY")
        assert target.call("TTL", write) == -1
        assert target.call("RESTORE", "other", 60_000, payload, "REPLACE") == b"OK"
        assert target.call("TTL", "other") == 60
        wanted = source.call(read, write, *options)
        assert [target.call(read, key, *options) for key in (write, "other")] == [wanted] * 2


@pytest.mark.parametrize("bucket", [ALWAYS_WRITABLE, CONFLICTS_NONE], ids=["siblings", "none"])
@pytest.mark.parametrize("write", [("SET", "k", "v"), ("SADD", "k", "v")], ids=["string", "set"])
def test_restore_keeps_an_absolute_expiry_and_writes_nothing_if_it_has_passed(bucket, write):
    client = Clients(defaults=bucket).client()
    client.call(*write)
    payload, later_ms = client.call("DUMP", "k"), 1000 * (int(client.call("TIME")[0]) + 60)
    assert client.call("RESTORE", "later", later_ms, payload, "ABSTTL") == b"OK"
    assert client.call("PEXPIRETIME", "later") == later_ms
    assert client.call("RESTORE", "k", 1, payload, "ABSTTL").startswith("BUSYKEY")
    assert client.call("RESTORE", "k", 1, payload, "ABSTTL", "REPLACE") == b"OK"
    assert client.call("DUMP", "k") is None


def test_restoring_an_invalid_payload_changes_nothing():
    client, lists = Clients(defaults=ALWAYS_WRITABLE).client(), Clients().client()
    lists.call("RPUSH", "k", "v")
    client.call("SET", "k", "kept")
    bodies = [
        b"QUORATE1" + rest
        for rest in (b"\xff\nv", *[b"application/vnd.quorate.set+json\n" + one for one in (b"[]", b"{")])
    ]
    for payload in (
        b"",
        client.call("DUMP", "k")[:-1],
        lists.call("DUMP", "k"),
        *[one + xxh3_64_digest(one) for one in bodies],
    ):
        assert client.call("RESTORE", "k", 0, payload, "REPLACE").startswith("ERR ")
    assert client.call("GET", "k") == b"kept"
