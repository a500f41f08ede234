"""A replica that forwards a write spares its coordinator the read, but only if both hold the same record."""

import pytest

from quorate.base.feature_level import LEVEL_0_18
from quorate.dynamo.quorum.messages import Read
from quorate.dynamo.requests import PutResult
from quorate.node.available.leases.messages import LeaseAsk
from tests.support.clusters.small_cluster import SmallCluster, messages_to, no_messages
from tests.support.protocols.cluster_client import session_of


def start(**more):
    cluster = SmallCluster(**more)
    cluster.world.run(1_000)
    cluster.follow_key(b"k")
    return cluster, session_of(cluster, cluster.replicas[1])


@pytest.mark.parametrize(("level", "is_spared"), [(LEVEL_0_18, True), (LEVEL_0_18 - 1, False)])
def test_a_forwarded_write_needs_no_read_or_lease_once_the_cluster_is_upgraded(level, is_spared):
    cluster, client = start(level=level)
    for line in ["INCR b:k", "EXPIRE b:k 100"]:
        cluster.world.run(50)
        cluster.sent.clear()
        assert client.pipeline(line) == [1]
        assert (cluster.count_sent((Read, LeaseAsk)) == 0) == is_spared


@pytest.mark.parametrize("absent", [0, 1], ids=["coordinator", "sender"])
@pytest.mark.parametrize(
    ("old", "missed", "lines", "expected"),
    [
        ("PING", {"value": b"text"}, ["HSET b:k f 1", "GET b:k"], ["WRONGTYPE", b"text"]),
        ("INCR b:k", {"value": b"text"}, ["EXPIRE b:k 100", "TTL b:k", "GET b:k"], [1, 100, b"text"]),
        ("INCR b:k", {"value": b"5", "ttl_ms": 100_000}, ["PERSIST b:k", "TTL b:k"], [1, -1]),
        ("INCR b:k", {"delete": True}, ["EXPIRE b:k 100", "EXISTS b:k"], [0, 0]),
    ],
)
def test_a_forwarded_write_sees_what_one_of_the_two_replicas_has_missed(absent, old, missed, lines, expected):
    cluster, client = start()
    client.pipeline(old)
    cluster.world.run(50)
    cluster.drops = messages_to([cluster.replicas[absent]])
    third = cluster.replicas[2]
    assert isinstance(cluster.put(third, b"k", context=cluster.get(third, b"k").context, **missed), PutResult)
    cluster.drops = no_messages
    replies = [client.pipeline(line)[0] for line in lines]
    assert [str(one).split()[0] if isinstance(one, Exception) else one for one in replies] == expected
