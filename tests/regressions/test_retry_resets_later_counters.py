"""A retried put or delete without a context reset the counters that were written after its first attempt. If that
attempt had missed an older collection, the retry was acknowledged although the members stayed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from quorate.core.store import Failure, PutRequest, PutResult
from tests.unit.node.serving.test_mark_trees import agree, count, do
from tests.unit.node.serving.test_missed_counters import forget, intercept
from tests.unit.node.test_long_commands import coordinated
from tests.unit.node.test_paged_collections import cluster_of

DELETE = PutRequest(b"b", b"k", delete=True, operation=7)
RETRY = replace(DELETE, repeated=True, age_ms=5_000)
pytestmark = pytest.mark.parametrize("conflicts", ["siblings", "lww"])
small_and_paged = pytest.mark.parametrize("counters", [2, 50])
marked_or_not = pytest.mark.parametrize("retry", [RETRY, DELETE], ids=["marked", "unmarked"])


def is_unknown(result):
    return isinstance(result, Failure) and result.kind == "unknown"


@small_and_paged
@marked_or_not
def test_later_members_stay(conflicts, counters, retry):
    cluster = cluster_of(conflicts, 3, fanout=4, anti_entropy=True)
    first, _, third = cluster.preference_list(b"k")[0]
    assert isinstance(coordinated(cluster, third, DELETE), PutResult)
    cluster.world.run(50)
    count(cluster, first, range(counters), 5)
    do(cluster, first, "ZADD 1 plain")
    cluster.world.run(50)
    assert is_unknown(coordinated(cluster, third, retry))
    agree(cluster)
    assert do(cluster, first, "ZCARD") == counters + 1
    assert do(cluster, third, "ZSCORE m1") == b"5"


def test_a_later_increment_stays(conflicts):
    cluster = cluster_of(conflicts, 3, anti_entropy=True)
    first, _, third = cluster.preference_list(b"k")[0]
    put = PutRequest(b"b", b"k", b"10", operation=7)
    assert isinstance(coordinated(cluster, third, put), PutResult)
    assert do(cluster, first, "INCR") == 11
    cluster.world.run(50)
    coordinated(cluster, third, replace(put, repeated=True, age_ms=100))
    agree(cluster)
    assert do(cluster, first, "GET") == b"11"


@small_and_paged
def test_members_that_arrive_after_the_retry_has_read_stay(conflicts, counters):
    cluster = cluster_of(conflicts, 3, fanout=4)
    first, _, third = cluster.preference_list(b"k")[0]
    assert isinstance(coordinated(cluster, third, DELETE), PutResult)
    cluster.world.run(50)
    cluster.kill(third)
    count(cluster, first, range(counters), 5)
    cluster.come_back(third)
    coordinator = cluster.nodes[third].coordinator
    assert is_unknown(cluster.call(lambda reply: coordinator.put(RETRY, reply, 2_000, caught_up=True)))
    agree(cluster)
    assert do(cluster, first, "ZCARD") == counters


@small_and_paged
@marked_or_not
def test_a_retry_is_not_acknowledged_beside_older_members(conflicts, counters, retry):
    cluster = cluster_of(conflicts, 3, fanout=4)
    first, _, third = cluster.preference_list(b"k")[0]
    count(cluster, first, range(counters), 5)
    do(cluster, first, "ZADD 1 plain")
    cluster.world.run(50)
    forget(cluster, third)
    intercept(cluster, lambda sender, _: sender == third)
    assert is_unknown(cluster.call(lambda reply: cluster.nodes[third].coordinator.put(DELETE, reply, 500)))
    del cluster.transmit
    cluster.world.run(5_000)
    assert do(cluster, third, "ZCARD") == counters + 1, "the first attempt has missed them"
    assert is_unknown(coordinated(cluster, third, retry))
    agree(cluster)
    assert do(cluster, first, "ZCARD") == counters + 1
