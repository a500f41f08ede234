"""Below feature level 3, a reset whose marks do not fit is refused in every form, and changes nothing."""

from __future__ import annotations

from typing import Any

from quorate.core.cells import HASH
from quorate.core.changes import ADD, ASSIGN, DELETE, REMOVE, Change
from quorate.core.limits import CELLS_BYTES_MAX
from quorate.core.store import Failure, PutRequest, PutResult
from quorate.core.sums import DELIVERY_MS
from tests.unit.node.serving.test_outcomes import KEY, Cluster

NAME_BYTES = 32_000
FIELDS = [HASH + b"%03d" % number + b"." * NAME_BYTES for number in range(CELLS_BYTES_MAX // NAME_BYTES + 2)]
HALVES = FIELDS[::2], FIELDS[1::2]


def with_counters_of_the_second_replica(level: int) -> Cluster:
    cluster = Cluster(3, "siblings", level=level)
    second = cluster.replicas[1]
    for half in HALVES:
        request = PutRequest(b"b", KEY, changes=tuple([Change(ADD, field, 50) for field in half]))
        # As if it were forwarded, so that the second replica coordinates it.
        done = cluster.call(lambda reply, put=request: cluster.nodes[second].coordinator.put(put, reply, 1_000))
        assert isinstance(done, PutResult)
    cluster.world.run(100)
    return cluster


def test_level_3_has_no_such_limit() -> None:
    cluster = with_counters_of_the_second_replica(3)
    lines = ("EXPIRE b:k 100", "RENAME b:k b:new", "HLEN b:new", "EXISTS b:k")
    assert [cluster.do(cluster.replicas[0], line) for line in lines] == [1, b"OK", len(FIELDS), 0]


def test_a_hash_with_too_many_counters_of_another_node_is_removed_only_in_batches() -> None:
    cluster = with_counters_of_the_second_replica(2)
    first, second, _ = cluster.replicas
    for line in ("DEL b:k", "SET b:k v", "EXPIRE b:k 100", "RENAME b:k b:new", "FLUSHDB"):
        assert str(cluster.do(first, line)).startswith("ERR"), line
    assert (cluster.do(second, "HLEN b:k"), cluster.do(second, "TTL b:k")) == (len(FIELDS), -1)
    assert cluster.do(second, "EXISTS b:new") == 0

    replies: list[Any] = []
    add, assign = (Change(ADD, HASH + b"a", 1),), (Change(ASSIGN, HASH + b"b", b"v"),)
    for changes in (add, DELETE, add, assign):
        cluster.nodes[first].put(PutRequest(b"b", KEY, changes=changes), replies.append)
    cluster.run_until(lambda: len(replies) == 4, "all are answered")
    assert [reply.kind for reply in replies if isinstance(reply, Failure)] == ["caller"]
    assert cluster.do(second, "HMGET b:k a b") == [b"2", b"v"]

    assert isinstance(cluster.put(first, KEY, changes=tuple([Change(REMOVE, one) for one in HALVES[0]])), PutResult)
    cluster.wait(2 * DELIVERY_MS / 3_600_000)
    assert (cluster.do(first, "DEL b:k"), cluster.do(second, "EXISTS b:k")) == (1, 0)
