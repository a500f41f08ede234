"""RENAME and SMOVE in always-writable buckets, while other clients use the same keys."""

from __future__ import annotations

from typing import Any

import pytest

from quorate.api.resp.server import RespServer
from quorate.node.available.leases import move_locks
from quorate.values.elements.changes import RELEASE, REMOVE_SEEN
from quorate.values.requests import PutRequest
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.resp_session import Session

pytestmark = pytest.mark.cheap_cases


@pytest.fixture(params=["siblings", "lww"])
def cluster(request: pytest.FixtureRequest) -> RedisCluster:
    return RedisCluster(f"conflicts={request.param}")


def race_commands(cluster: RedisCluster, *lines: str, gap_ms: int = 0) -> list[Any]:
    """Send the first command to node 1, the second to node 2 and so on, `gap_ms` apart. Returns the replies."""
    sessions = []
    for node, line in enumerate(lines, 1):
        sessions.append(session_of(cluster, node))
        sessions[-1].send(line)
        cluster.world.run(gap_ms)
    cluster.world.run(move_locks.LOCK_HOLD_MS // 2)
    return [session.replies()[0] for session in sessions]


def reply_when_interrupted(cluster: RedisCluster, move: str, before: int, meanwhile: str) -> Any:
    """Run `move`, and return its reply. Before its write with the action `before`, run the commands `meanwhile`."""
    node, held = cluster.nodes[1], []

    def put(request: PutRequest, reply: Any, gave_up=None) -> None:
        if any(change.action == before for change in request.changes):
            held.append((request, reply))
        else:
            node.put(request, reply)

    store = type("Slow", (), {"__getattr__": lambda _, name: getattr(node, name)})()
    store.put = put
    session = Session(server=RespServer(store, cluster.ports[1], cluster.ports[1]))
    session.send(move)
    cluster.world.run(100)
    assert held
    cluster.call(2, meanwhile)
    while held:
        node.put(*held.pop())
        cluster.world.run(100)
    return session.replies()[0]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(("write", "move"), [("SET {} v", "RENAME {} {}"), ("SADD {} m", "SMOVE {} {} m")])
def test_racing_moves_leave_the_value_in_exactly_one_key(cluster: RedisCluster, write: str, move: str) -> None:
    for gap_ms in range(8):
        a, b, c = [f"b:{name}{gap_ms}" for name in "abc"]
        cluster.call(1, write.format(a))
        race_commands(
            cluster, move.format(a, b), move.format(b, a), move.format(a, c), move.format(a, b), gap_ms=gap_ms
        )
        assert cluster.call(1, f"EXISTS {a} {b} {c}") == 1


@pytest.mark.slow
def test_racing_renames_of_a_counter_move_each_increment_once(cluster: RedisCluster) -> None:
    for gap_ms in range(8):
        cluster.call(1, "DEL b:k b:x b:y; INCRBY b:k 5")
        replies = race_commands(cluster, "RENAME b:k b:x", "INCR b:k", "GETSET b:k 0", "RENAME b:k b:y", gap_ms=gap_ms)
        counts = [int(value or 0) for value in [replies[2], *cluster.call(1, "MGET b:k b:x b:y")]]
        assert sum(counts) == 6 and min(counts) == 0


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("write", "meanwhile", "read", "left"),
    [
        ("SET b:k v", "SET b:k v", "GET b:k", b"v"),
        ("SET b:k 5", "INCR b:k", "GET b:k", b"1"),
        ("INCRBY b:k 5", "INCR b:k; DECR b:k; INCR b:k", "GET b:k", b"1"),
        ("INCRBY b:k 5", "DEL b:k; INCR b:k", "GET b:k", b"1"),
        ("INCRBY b:k 5", "SET b:k 5", "GET b:k", b"5"),
        ("HINCRBY b:k f 5", "HINCRBY b:k f 2", "HGET b:k f", b"2"),
        ("HINCRBY b:k f 5", "DEL b:k; HINCRBY b:k f 2", "HGET b:k f", b"2"),
        ("SADD b:k m n", "SADD b:k m", "SMEMBERS b:k", [b"m"]),
    ],
)
def test_a_rename_keeps_changes_to_its_source_key_that_were_made_after_its_read(
    cluster: RedisCluster, write: str, meanwhile: str, read: str, left: Any
) -> None:
    cluster.call(1, write)
    assert reply_when_interrupted(cluster, "RENAME b:k b:new", REMOVE_SEEN, meanwhile) == b"OK"
    assert cluster.call(3, read) == left


@pytest.mark.sample(1)
@pytest.mark.parametrize("before", [REMOVE_SEEN, RELEASE])
def test_a_move_that_outlasts_its_lock_loses_no_data(cluster: RedisCluster, before: int) -> None:
    cluster.call(1, "SADD b:k m")
    meanwhile = f"wait {move_locks.LOCK_HOLD_MS}; SMOVE b:new b:k m"
    assert str(reply_when_interrupted(cluster, "SMOVE b:k b:new m", before, meanwhile)).startswith("UNKNOWN")
    assert cluster.call(3, "SMEMBERS b:k") == [b"m"]


def test_a_rename_moves_all_siblings_of_a_key_or_none() -> None:
    cluster = RedisCluster()
    cluster.call(1, "SET b:k v")
    cluster.on_both_sides("APPEND b:k 1", "APPEND b:k 2")
    cluster.call(1, "KV.BUCKET last conflicts=lww; wait 1000; PING")
    assert str(cluster.call(1, "RENAME b:k last:k")).startswith("SIBLINGS")
    assert cluster.call(1, "SET b:new old; RENAME b:k b:new; EXISTS b:k last:k") == 0
    assert [row[0] for row in cluster.call(2, "KV.GET b:new")[1]] == [b"v1", b"v2"]


@pytest.mark.parametrize("name", ["RENAME", "COPY"])
def test_a_list_cannot_be_moved_into_an_always_writable_bucket(name: str) -> None:
    cluster = RedisCluster("conflicts=none")
    assert str(cluster.call(1, f"RPUSH b:k e; {name} b:k other:k")).startswith("ERR")
    assert [cluster.call(1, "LLEN b:k"), cluster.call(1, "EXISTS other:k")] == [1, 0]


def test_a_value_can_be_moved_between_a_conflicts_none_bucket_and_an_always_writable_one() -> None:
    cluster = RedisCluster("conflicts=none")
    assert cluster.call(1, "SADD b:k m; SMOVE b:k other:k m; RENAME other:k b:new") == b"OK"
    assert [cluster.call(1, "EXISTS b:k other:k"), cluster.call(1, "SMEMBERS b:new")] == [0, [b"m"]]


@pytest.mark.sample(1)
@pytest.mark.parametrize("store", ["SINTERSTORE b:k b:k b:other", "SDIFFSTORE b:k b:k b:other"])
def test_an_sinterstore_or_sdiffstore_interrupted_by_a_bucket_conversion_can_be_repeated(
    cluster: RedisCluster, store: str
) -> None:
    cluster.call(1, "SADD b:k a b; SADD b:other b")
    refusal = reply_when_interrupted(cluster, store, REMOVE_SEEN, "KV.BUCKET b conflicts=none")
    assert str(refusal).startswith("UNAVAILABLE")
    assert [cluster.call(1, line) for line in ("SCARD b:k", store)] == [2, 1]


def test_a_move_interrupted_by_a_bucket_conversion_has_an_unknown_outcome(cluster: RedisCluster) -> None:
    cluster.call(1, "SADD b:k a")
    assert str(
        reply_when_interrupted(cluster, "SMOVE b:k b:new a", REMOVE_SEEN, "KV.BUCKET b conflicts=none")
    ).startswith("UNKNOWN")
    assert cluster.call(1, "SMEMBERS b:new") == [b"a"]
