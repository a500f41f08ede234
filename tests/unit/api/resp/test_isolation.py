"""MULTI and WATCH in `conflicts=none` buckets: a transaction on one key is isolated and atomic."""

from typing import Any

import pytest

from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.scenarios.isolated_sessions import Clients


def test_other_clients_see_no_intermediate_value_of_a_key_during_a_transaction() -> None:
    clients = Clients(3)
    client, other = clients.client(1), clients.client(2)
    queued = (("MULTI",), ("SET", "k", 1), ("INCR", "k"), ("EXPIRE", "k", 100), ("GET", "k"), ("EXEC",))
    client.send(*queued)
    seen = []
    for _ in range(30):
        other.send(("GET", "k"))
        seen += other.replies(1)
    assert client.replies()[-1] == [b"OK", 2, 1, b"2"]
    seen += other.replies()
    assert set(seen) == {None, b"2"}
    assert 99 <= other.call("TTL", "k") <= 100


def test_exec_does_nothing_if_a_watched_key_has_changed() -> None:
    clients = Clients(3)
    client, other = clients.client(1), clients.client(2)
    client.call("SET", "k", 1)
    assert client.call("WATCH", "k") == b"OK"
    assert other.call("SET", "k", 2) == b"OK"
    assert client.together(("MULTI",), ("SET", "k", 3), ("EXEC",))[-1] is None
    assert client.call("GET", "k") == b"2"
    assert client.together(("MULTI",), ("SET", "k", 3), ("EXEC",))[-1] == [b"OK"], "EXEC forgets what was watched"


def test_exec_runs_if_the_watched_keys_are_unchanged() -> None:
    client = Clients().client()
    *_, done = client.together(("WATCH", "k", "l"), ("GET", "k"), ("MULTI",), ("INCR", "k"), ("GET", "l"), ("EXEC",))
    assert done == [1, None]
    assert client.together(("WATCH", "k"), ("SET", "k", 5), ("MULTI",), ("INCR", "k"), ("EXEC",))[-1] is None
    assert client.together(("WATCH", "k"), ("SET", "k", 5), ("UNWATCH",), ("MULTI",), ("GET", "k"), ("EXEC",))[-1] == [
        b"5"
    ]


def test_two_clients_that_watch_a_counter_lose_no_increment() -> None:
    clients = Clients(3)
    pair = [clients.client(1), clients.client(3)]
    done = 0
    for _ in range(10):
        for client in pair:
            client.send(("WATCH", "n"), ("GET", "n"))
        seen = [int(client.replies()[-1] or 0) for client in pair]
        for client, value in zip(pair, seen, strict=True):
            client.send(("MULTI",), ("SET", "n", value + 1), ("EXEC",))
        ended = [client.replies()[-1] for client in pair]
        done += ended.count([b"OK"])
        assert None in ended
    assert pair[0].call("GET", "n") == b"%d" % done and done >= 5


def test_concurrent_transactions_of_several_nodes_all_take_effect() -> None:
    clients = Clients(3)
    everyone = [clients.client(node) for node in (1, 2, 3) for _ in range(3)]
    for client in everyone:
        client.send(("MULTI",), ("INCR", "n"), ("HINCRBY", "h", "f", 2), ("INCR", "n"), ("EXEC",))
    sums = [client.replies(2_000)[-1] for client in everyone]
    assert sorted(reply[2] for reply in sums) == list(range(2, 19, 2))
    assert clients.client(2).call("GET", "n") == b"18"
    assert clients.client(2).call("HGET", "h", "f") == b"18"


def test_exec_keeps_the_reply_order_when_some_commands_run_after_the_transaction() -> None:
    client = Clients().client()
    queued = (("SET", "k", 1), ("PING",), ("INCR", "k"), ("SET", "l", 5), ("PUBLISH", "news", "x"), ("GET", "k"))
    assert client.together(("MULTI",), *queued, ("EXEC",), ("GET", "l"))[-2:] == [
        [b"OK", b"PONG", 2, b"OK", 0, b"2"], b"5",
    ]  # fmt: skip
    assert client.call("EXEC") == "ERR EXEC without MULTI"


def test_a_running_transaction_counts_towards_the_memory_of_its_client() -> None:
    client = Clients(3).client()
    value = b"x" * 1_000_000
    client.send(("MULTI",), ("SET", "k", value), ("APPEND", "k", "y"), ("GET", "k"), ("EXEC",))
    assert client.connection.pipeline.held_bytes > len(value)
    assert client.replies()[-1] == [b"OK", 1_000_001, value + b"y"]
    assert client.connection.pipeline.held_bytes == 0


def test_watch_needs_a_conflicts_none_bucket() -> None:
    client = Clients(defaults=BucketProperties(n=1, r=1, w=1)).client()
    error = client.call("WATCH", "carts:k")
    assert error.startswith("ERR WATCH needs a conflicts=none bucket. Run `quorate bucket set carts conflicts=none`")
    assert client.together(("MULTI",), ("SET", "k", 1), ("INCR", "k"), ("EXEC",))[-1] == [b"OK", 2]


WRITE_SEQUENCES = [
    [("SET", "k", "v"), ("APPEND", "k", "w")],
    [("SET", "k", "v", "PX", 50_000), ("GETSET", "k", 5), ("INCR", "k")],
    [("HSET", "k", "a", 1, "b", 2), ("HDEL", "k", "a"), ("HINCRBY", "k", "b", 3)],
    [("SADD", "k", "a", "b"), ("SREM", "k", "a")],
    [("ZADD", "k", 1, "a", 2, "b"), ("ZINCRBY", "k", 5, "a"), ("ZPOPMIN", "k")],
    [("DEL", "k"), ("SADD", "k", "x")],
    [("EXPIRE", "k", 100), ("TYPE", "k")],
    [("PERSIST", "k"), ("TTL", "k")],
    [("DEL", "k"), ("TTL", "k")],
    [("PFADD", "k", "a", "b"), ("PFCOUNT", "k")],
]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("ttl", [0, 1_000])
def test_commands_in_a_transaction_have_the_same_effect_as_when_run_one_by_one(ttl: int) -> None:
    clients = Clients(defaults=BucketProperties(conflicts="none", strict=True, ttl=ttl))
    client = clients.client()
    for first in WRITE_SEQUENCES:
        for second in WRITE_SEQUENCES:
            for name in ("k", "l"):
                client.call("DEL", name)
            alone = [client.call(one[0], "l", *one[2:]) for one in first + second]
            for queued in (first, second):
                as_one = client.together(("MULTI",), *queued, ("EXEC",))[-1]
                assert as_one == alone[: len(as_one)], (first, second)
                del alone[: len(as_one)]
            for read in (("GET",), ("HGETALL",), ("SMEMBERS",), ("ZRANGE", 0, -1, "WITHSCORES"), ("TYPE",)):
                assert client.call(read[0], "k", *read[1:]) == client.call(read[0], "l", *read[1:]), (first, second)
            lifetimes = [client.call("TTL", name) for name in ("k", "l")]
            assert abs(lifetimes[0] - lifetimes[1]) <= 1, (first, second, lifetimes)


@pytest.mark.parametrize(
    ("first", "add", "remove"),
    [
        (("HSET", "k", "a", 1), ("HINCRBY", "k", "b", 1), ("HDEL", "k", "b")),
        (("SADD", "k", "a"), ("SADD", "k", "b"), ("SREM", "k", "b")),
        (("ZADD", "k", 1, "a"), ("ZADD", "k", 2, "b"), ("ZREM", "k", "b")),
        (("RPUSH", "k", "a"), ("RPUSH", "k", "b"), ("RPOP", "k")),
    ],
)
def test_adding_and_then_removing_an_element_counts_as_a_write_for_watch(
    first: tuple[Any, ...], add: tuple[Any, ...], remove: tuple[Any, ...]
) -> None:
    clients = Clients(defaults=BucketProperties(conflicts="none", strict=True, ttl=100))
    client, watcher = clients.client(), clients.client()
    client.call(*first)
    value = client.call("KV.GET", "k")[1][0][0]
    watcher.call("WATCH", "k")
    clients.cluster.world.run(5_000)
    client.together(("MULTI",), add, remove, ("EXEC",))
    assert client.call("PTTL", "k") > 99_000
    assert client.call("KV.GET", "k")[1][0][0] == value
    assert watcher.together(("MULTI",), ("DEL", "k"), ("EXEC",))[-1] is None


@pytest.mark.parametrize(
    "command",
    [
        ("WATCH", "k"),
        ("EVAL", "return 1", 2, "k", "l"),
        ("MSETNX", "k", 1, "l", 1),
        ("RPUSH", "k", 1),
        ("BLPOP", "k", 1),
    ],
)
def test_an_unready_node_replies_unavailable_rather_than_blaming_the_bucket(
    command: tuple[Any, ...],
) -> None:
    clients = Clients(defaults=BucketProperties())
    assert clients.client().call(*command).startswith("ERR")
    clients.cluster.nodes[1].view.serves = False
    assert clients.client().call(*command).startswith("UNAVAILABLE")


@pytest.mark.parametrize("middle", [("KEYS", "*"), ("SCAN", 0), ("FLUSHDB",), ("KV.GET", "k"), ("KV.PUT", "k", 2)])
def test_a_multi_on_always_writable_keys_is_refused_if_a_command_cannot_join_it(middle: tuple[Any, ...]) -> None:
    client = Clients(3, BucketProperties()).client()
    refusal = client.together(("MULTI",), ("SET", "k", 1), middle, ("SET", "other", 1), ("EXEC",))[-1]
    assert refusal.startswith("EXECABORT") and client.call("EXISTS", "k", "other") == 0
