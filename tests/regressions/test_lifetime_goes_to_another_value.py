"""A change of a counter's lifetime read the key and then wrote it. After a write in between, GETEX returned the old
value and gave the lifetime to the new one, and PERSIST replied about the old lifetime."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from quorate.data.session import Session
from quorate.data.types import counters
from tests.unit.cluster_client import server_of
from tests.unit.node.serving.test_resets_and_lifetimes import Cluster
from tests.unit.node.serving.test_turns import send


def interrupted(cluster: Cluster, command: str, between: str) -> tuple[Any, int]:
    """The reply to `command` if `between` comes after its read, and then the key's lifetime in hundreds of seconds."""
    coordinator, held = cluster.nodes[cluster.second].coordinator, []
    put = coordinator.put
    coordinator.put = lambda *arguments: held.append(arguments)
    session = send(cluster, cluster.second, command)
    cluster.world.run(10)
    coordinator.put = put
    assert not isinstance(cluster.call(cluster.first, between), Exception)
    put(*held.pop())
    cluster.world.run(100)
    (reply,) = session.replies()
    ttl_s = cluster.call(cluster.first, "TTL b:k")
    return reply, round(ttl_s, -2) if ttl_s > 0 else ttl_s


@pytest.mark.sources
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(
    ("created", "command", "between", "reply", "ttl_s"),
    [
        ("INCRBY b:k 5", "GETEX b:k EX 100", "SET b:k new", b"new", 100),
        ("INCRBY b:k 5", "GETEX b:k EX 100", "INCR b:k", b"6", 100),
        ("INCRBY b:k 5", "GETEX b:k EX 100", "DEL b:k", None, -2),
        ("INCRBY b:k 5; PEXPIRE b:k 300", "GETEX b:k EX 100", "wait 400; INCR b:k", b"1", 100),
        ("SET b:k 4; INCR b:k", "GETEX b:k PERSIST", "SET b:k new EX 100", b"new", -1),
        ("INCRBY b:k 5", "PERSIST b:k", "SET b:k new EX 100", 1, -1),
        ("SADD b:k m", "PERSIST b:k", "EXPIRE b:k 100", 1, -1),
        ("SADD b:k m; EXPIRE b:k 100", "PERSIST b:k", "PERSIST b:k", 0, -1),
        ("SADD b:k m; EXPIRE b:k 100", "PERSIST b:k", "DEL b:k; HSET b:k f v", 0, -1),
        ("SADD b:k m", "EXPIRE b:k 100", "SET b:k new", 1, 100),
        ("SADD b:k m", "EXPIRE b:k 100", "DEL b:k", 0, -2),
    ],
)
def test_the_reply_is_about_the_value_that_gets_the_lifetime(
    conflicts: str, created: str, command: str, between: str, reply: object, ttl_s: int
) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, created)
    assert interrupted(cluster, command, between) == (reply, ttl_s)


@pytest.mark.sources
@pytest.mark.parametrize("members", [1, 300])
def test_getex_leaves_a_set_that_has_replaced_the_counter(members: int) -> None:
    cluster = Cluster()
    cluster.call(cluster.first, "INCRBY b:k 5")
    added = " ".join(map(str, range(members)))
    reply, ttl_s = interrupted(cluster, "GETEX b:k EX 100", f"DEL b:k; SADD b:k {added}")
    assert str(reply).startswith("WRONGTYPE") and ttl_s == -1


@pytest.mark.sources
def test_persist_finds_the_ttl_of_the_bucket_on_a_new_value() -> None:
    cluster = Cluster("ttl=600")
    cluster.call(cluster.first, "INCR b:k; PERSIST b:k")
    assert interrupted(cluster, "PERSIST b:k", "DEL b:k; INCR b:k") == (1, -1)


@pytest.mark.sources
@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_an_increment_with_a_lifetime_does_not_give_it_to_the_next_value(conflicts: str) -> None:
    """HTTP's `?ttl=`. The string beside the counter once got its lifetime in a second write."""
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, "SET b:k 4")
    node, held, totals = cluster.nodes[cluster.second], [], []
    put = node.put
    node.put = lambda request, reply: put(request, lambda result: held.append(partial(reply, result)))
    session = Session(server_of(cluster, cluster.second).database)
    session.run(counters.add(session, (b"b", b"k"), 1, session.now_ms() + 100_000), totals.append)
    cluster.world.run(100)
    assert cluster.call(cluster.first, "TTL b:k") == 100
    cluster.call(cluster.first, "SET b:k new")
    held.pop()()
    cluster.world.run(100)
    assert (totals, cluster.call(cluster.first, "TTL b:k")) == ([5], -1)
