"""A condition on one key works in an always-writable bucket: of racing clients, one meets it."""

from typing import Any

import pytest

from tests.support.clusters.redis_cluster import RedisCluster, Regions, is_refused, race
from tests.support.protocols.cluster_client import session_of

CLAIMS = [
    ("PING", "SET @ # NX", b"OK"),
    ("PING", "SET @ # NX PX 9000", b"OK"),
    ("PING", "SET @ # NX GET", None),
    ("PING", "SETNX @ #", 1),
    ("PING", "MSETNX @ #", 1),
    ("PING", "HSETNX @ field #", 1),
    ("PING", "HSETEX @ FNX FIELDS 1 field #", 1),
    ("PING", "SETBIT @ 7 1", 0),
    ("PING", "BITFIELD @ INCRBY u8 0 1", [1]),
    ("SET @ old", "SET @ # IFEQ old", b"OK"),
    ("SET @ old", "SET @ # XX GET", b"old"),
    ("SET @ old", "DELEX @ IFEQ old", 1),
    ("HSET @ field old", "HGETDEL @ FIELDS 1 field", [b"old"]),
]
"""What precedes a command, the command, and the reply that only one client may get."""


def on(number: int, line: str, value: object = "new") -> str:
    return line.replace("@", f"b:{{k}}{number}").replace("#", str(value))


def values_in(reply: Any) -> list[bytes]:
    return [sibling[0] for sibling in reply[1]]


@pytest.mark.parametrize("properties", ["conflicts=siblings", "conflicts=lww", "r=1 w=1"])
def test_one_of_racing_clients_meets_a_condition(properties: str) -> None:
    cluster = RedisCluster(properties)
    for number, (before, claim, won) in enumerate(CLAIMS):
        cluster.call(1, on(number, f"{before}; wait 20; PING"))
        replies = race(cluster, *[(0, node, on(number, claim, node)) for node in cluster.nodes])
        assert replies.count(won) == 1 and not any(isinstance(one, Exception) for one in replies), (claim, replies)


@pytest.mark.extended
def test_one_region_meets_a_condition() -> None:
    cluster = Regions()
    for number, (before, claim, won) in enumerate(CLAIMS[:6]):
        replies = cluster.race(*[(0, node, on(number, claim, node)) for node in (1, 2, 3)])
        assert replies.count(won) == 1, (before, claim, replies)


@pytest.mark.parametrize("properties", ["conflicts=siblings", "r=1 w=1"])
def test_a_condition_needs_a_majority_even_if_it_is_not_met(properties: str) -> None:
    cluster = RedisCluster(properties)
    cluster.follow_tag()
    cluster.call(1, on(0, "SET @ taken"))
    cluster.part(cluster.first, cluster.fallback)
    cluster.world.run(5_000)
    for line in ("SET @ # NX", "SET @ # XX", "SET @ # IFEQ other", "SETNX @ #", "KV.PUT @ # IF ABSENT"):
        for number in (0, 1):
            assert is_refused(cluster.call(cluster.first, on(number, line))), line
    assert is_refused(cluster.call(cluster.first, on(1, "MULTI; SET @ 0 NX; INCR @; EXEC")))
    replies = session_of(cluster, cluster.first).pipeline(*[on(2, line) for line in ("INCR @", "SETNX @ 7", "INCR @")])
    assert replies[::2] == [1, 2] and is_refused(replies[1])


def test_conditions_mean_the_same_alone_pipelined_and_in_multi() -> None:
    cluster = RedisCluster()
    client = session_of(cluster, cluster.fallback)
    lines = ["SET @ 0 XX", "SET @ 0 NX EX 100", "INCR @", "SET @ 5 NX", "SET @ 7 IFEQ 1 KEEPTTL", "TTL @", "GET @"]
    expected = [None, b"OK", 1, None, b"OK", 100, b"7"]
    assert [client.call(*on(0, line).split()) for line in lines] == expected
    assert client.pipeline(*[on(1, line) for line in lines]) == expected
    assert client.multi([on(2, line) for line in lines]) == expected


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_a_put_with_a_context_as_its_condition_replaces_only_that_version(conflicts: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    first = cluster.call(1, "KV.PUT b:k one IF ABSENT TTL 2").decode()
    assert values_in(cluster.call(2, "KV.PUT b:k two IF ABSENT")) == [b"one"]
    second = cluster.call(3, f"KV.PUT b:k two TYPE text/plain IF {first}").decode()
    assert values_in(cluster.call(4, f"KV.DEL b:k IF {first}")) == [b"two"]
    assert 0 < cluster.call(1, "PTTL b:k") < 2_000
    assert "another key" in str(cluster.call(1, f"KV.PUT b:other v IF {second}"))
    expired = cluster.call(1, f"wait 2000; KV.PUT b:k late IF {second}")
    assert values_in(expired) == []
    third = cluster.call(1, f'KV.PUT b:k ["m"] TYPE application/vnd.quorate.set+json IF {expired[0].decode()}')
    assert cluster.call(2, "SMEMBERS b:k") == [b"m"]
    assert isinstance(cluster.call(2, f"KV.DEL b:k IF {third.decode()}"), bytes)
    assert cluster.call(3, "EXISTS b:k") == 0


def test_the_retry_of_a_conditional_put_is_done_once_and_never_reported_as_unmet() -> None:
    cluster = RedisCluster()
    retry = "TIMEOUT 5000@1:1001"
    cluster.call(1, "KV.PUT b:k mine IF ABSENT OP a")
    context = cluster.call(2, f"KV.PUT b:k mine IF ABSENT OP a {retry}").decode()
    assert "already used" in str(cluster.call(2, "KV.PUT b:k other IF ABSENT OP a"))
    for change in (f"KV.PUT b:k theirs IF {context}", "DEL b:k"):
        assert isinstance(cluster.call(3, change), bytes | int)
        assert str(cluster.call(3, f"KV.PUT b:k mine IF ABSENT OP a {retry}")).startswith("UNKNOWN")
    assert cluster.call(3, "EXISTS b:k") == 0
    assert isinstance(cluster.call(3, f"KV.PUT b:unsent mine IF ABSENT OP b {retry}"), bytes)
