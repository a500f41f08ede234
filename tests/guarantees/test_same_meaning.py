"""A command means the same alone, in a pipeline, in `MULTI`, in a script, and in each kind of bucket."""

from typing import Any

import pytest

from tests.support.clusters.redis_cluster import on_numbered_key, tagged_cluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.commands import MEMBERS, code_or_value, each_bucket_kind
from tests.support.scenarios.links import EU, US, between_regions, two_regions
from tests.support.scenarios.steps import configure_bucket

COMMANDS_WITH_REPLIES = [
    ("SET @ 10", b"OK"),
    ("INCRBY @ 5", 15),
    ("APPEND @ 0", 3),
    ("EXPIRE @ 100", 1),
    ("TTL @", 100),
    ("GETDEL @", b"150"),
    ("HSET @ f 1", 1),
    ("HINCRBY @ f 2", 3),
    ("SADD @ m", "WRONGTYPE"),
    ("DEL @", 1),
    ("ZADD @ 1 a 2 b", 2),
    ("ZPOPMIN @", [b"a", b"1"]),
    ("ZRANGE @ 0 -1", [b"b"]),
]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("conflicts", "form"),
    [
        ("siblings", "{}"),
        ("lww", "{}"),
        ("none", "{}"),
        ("none", "MULTI; {}; EXEC"),
        ("none", "EVAL return(redis.pcall(unpack(ARGV))) 1 @ {}"),
    ],
)
def test_commands_get_the_same_replies_however_they_are_sent(conflicts: str, form: str) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    for line, expected in COMMANDS_WITH_REPLIES:
        session = session_of(cluster, cluster.fallback)
        for sent in on_numbered_key(0, form.format(line)).split("; "):
            session.send(sent)
        cluster.world.run(50)
        reply = session.replies()[-1]
        assert code_or_value(reply[0] if form.startswith("MULTI") else reply) == expected, line


@each_bucket_kind
@pytest.mark.parametrize("edit", [("APPEND", "b:k", ""), ("SETRANGE", "b:k", 0, "1")], ids=["APPEND", "SETRANGE"])
def test_an_edit_that_changes_no_byte_keeps_the_content_type_and_counts_as_a_write(
    conflicts: str, edit: tuple[object, ...]
) -> None:
    cluster = TransactionCluster()
    configure_bucket(cluster, conflicts=conflicts, ttl="50")
    cluster.world.run(2_000)
    client = cluster.client(1)
    client.call("KV.PUT", "b:k", "12", "TYPE", "application/json")
    cluster.world.run(3_000)
    assert client.call(*edit) == 2
    assert client.call("TTL", "b:k") == 50
    assert [row[:2] for row in client.call("KV.GET", "b:k")[1]] == [[b"12", b"application/json"]]


# --- `GETEX` in a `conflicts=none` bucket is one step.


@pytest.mark.slow
@pytest.mark.parametrize("write", ["INCR b:k", "SET b:k 1 KEEPTTL"])
def test_getex_from_another_region_succeeds_on_a_busy_key(write: str) -> None:
    cluster = two_regions()
    cluster.postpones = between_regions(0)  # Adds no delay to the usual 40 ms between regions.
    cluster.call(EU, "KV.BUCKET b conflicts=none; wait 2000; INCR b:k")
    writer = session_of(cluster, EU)
    for delay_ms in range(0, 1_200, 30):
        cluster.world.at(delay_ms, lambda: writer.send(write))
    began_ms = cluster.world.now_ms
    value = cluster.call(US, "GETEX b:k EX 500")
    assert isinstance(value, bytes) and int(value) >= 1
    assert cluster.world.now_ms - began_ms < 120
    assert 490 < cluster.call(US, "wait 1500; TTL b:k") <= 500


@pytest.mark.extended
def test_getex_changes_only_strings_and_counters() -> None:
    cluster = tagged_cluster("conflicts=none")
    strings = {"SET @ a": b"a", "INCR @": b"1", "SET @ 5; INCR @": b"6", "SADD @ a; SET @ b": b"b"}
    absent = ["GET @", "INCR @; DEL @", "SADD @ a; SREM @ a", "SADD @ a; PEXPIRE @ 5; wait 10"]
    others = ["SADD @ a", f"SADD @ {MEMBERS}", "HINCRBY @ f 1", "ZADD @ 1 a", "PFADD @ a", "RPUSH @ a", "XADD @ * f 1"]
    for number, creation in enumerate([*strings, *absent, *others]):
        assert not isinstance(cluster.call(cluster.first, on_numbered_key(number, creation)), Exception), creation
        lines = ("GETEX @ EX 500", "TTL @", "GETEX @ PERSIST", "TTL @", "GETEX @ PXAT 1", "EXISTS @")
        found = [cluster.call(cluster.fallback, on_numbered_key(number, line)) for line in lines]
        if creation in others:
            assert all(str(reply).startswith("WRONGTYPE") for reply in found[::2]), creation
            assert found[1::2] == [-1, -1, 1], creation
        else:
            assert found[::2] == [strings.get(creation)] * 3, creation
            assert found[1::2] == ([500, -1, 0] if creation in strings else [-2, -2, 0]), creation


# --- Every pair of commands is sent both as a pipeline and one at a time.


MANY_KEYS = " ".join(f"b:{{k}}other{number}" for number in range(70))
"""More keys than one command has in flight at once."""
COMMANDS = [
    "SET @ a",
    "SET @ b EX 100",
    "SET @ c KEEPTTL",
    "SET @ d GET",
    "GETSET @ e",
    "SETEX @ 200 f",
    f"MSET {MANY_KEYS} @ g",
    f"DEL {MANY_KEYS} @",
    "GETDEL @",
    "EXPIRE @ 300",
    "EXPIRE @ 0",
    "PERSIST @",
    "GETEX @ EX 400",
    "GET @",
    "MGET @ @",
    "TTL @",
    "KV.PUT @ h",
    "KV.DEL @",
]
SCAN_COMMAND = "SCAN 0 MATCH b:{k}key*"
"""A listing, which is sent only as the second command of a pair. It must see the first command's change."""


def comparable_reply(replies: list[Any], key: str) -> list[str]:
    """Return the reply without the parts that differ between two keys: their names and contexts."""
    return [str(reply).replace(key, "@") if len(str(reply)) < 30 else "..." for reply in replies]


@pytest.mark.parametrize(
    ("place", "conflicts"),
    [("replica", "siblings"), ("elsewhere", "lww"), ("replica", "lww"), ("elsewhere", "siblings")],
)
@pytest.mark.parametrize("first", COMMANDS, ids=lambda line: line[:16])
def test_a_pipeline_has_the_same_effect_as_its_commands_one_by_one(place: str, conflicts: str, first: str) -> None:
    cluster = SmallCluster(size=5)
    configure_bucket(cluster, conflicts=conflicts)
    cluster.world.run(20)
    write_replicas, fallbacks = cluster.preference_list(b"{k}")
    cluster.delay_ms[write_replicas[0]] = 4
    client = session_of(cluster, write_replicas[1] if place == "replica" else fallbacks[0])
    wrong = []
    for number, second in enumerate([*COMMANDS, SCAN_COMMAND]):
        outcomes = []
        for pipelined in (False, True):
            key = f"b:{{k}}key{number}{'p' if pipelined else 's'}"
            client.pipeline(f"SET {key} old EX 1000")
            lines = [first.replace("@", key), second.replace("@", key)]
            replies = client.pipeline(*lines) if pipelined else client.pipeline(lines[0]) + client.pipeline(lines[1])
            outcomes.append(
                comparable_reply(replies + client.pipeline(f"GET {key}") + client.pipeline(f"TTL {key}"), key)
            )
            client.pipeline(f"DEL {MANY_KEYS} {key}" if MANY_KEYS in first + second else f"DEL {key}")
        if outcomes[0] != outcomes[1]:
            wrong.append((first[:20], second[:20], *outcomes))
    assert wrong == []
