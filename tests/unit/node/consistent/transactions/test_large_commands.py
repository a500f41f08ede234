"""MSET, DEL and MGET with more keys than a transaction may reserve."""

from itertools import cycle
from typing import Any

import pytest
from msgspec.structs import replace

from quorate.base import limits
from quorate.base.failure import Failure
from quorate.data.transactions import many_keys
from quorate.values.elements.changes import IF_UNCHANGED
from quorate.values.request_parts import step_of
from quorate.values.requests import PutRequest, WriteRequest
from quorate.values.step_types import Apply, Commit, Prepare
from quorate.values.transactions.protocol import CommitRequest
from tests.support.clusters.slow_syncs import SlowSyncs
from tests.support.clusters.transaction_cluster import TransactionCluster, rounds

KEYS = [f"b:{at:02}" for at in range(12)]
TOO_MANY_KEYS = [f"b:{at:02}" for at in range(81)]


def mset_command(value: str, keys: list[str] = KEYS) -> list[str]:
    return ["MSET", *[word for key in keys for word in (key, value)]]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> TransactionCluster:
    monkeypatch.setattr(limits, "ATOMIC_COMMAND_KEYS_MAX", 4)
    monkeypatch.setattr(limits, "ISOLATED_KEYS_MAX", len(KEYS) - 1)
    monkeypatch.setattr(limits, "TRANSACTION_KEYS_MAX_DEFAULT", len(TOO_MANY_KEYS) - 1)
    return TransactionCluster()


def lose_every_race(cluster: TransactionCluster) -> None:
    put = cluster.nodes[1].put

    def send(request: WriteRequest, reply: Any) -> None:
        if type(step_of(request)) is Commit:
            put(PutRequest(request.bucket, request.key, b"other"), lambda _: put(request, reply))
        else:
            put(request, reply)

    cluster.send_steps_by(1, send)


@pytest.mark.sample(2)
@pytest.mark.parametrize(("command", "after"), [(mset_command("new"), b"new"), (["DEL", *KEYS], None)])
@pytest.mark.parametrize("step", [Commit, Apply])
def test_a_large_command_is_atomic_if_its_coordinator_dies(
    cluster: TransactionCluster, command: list[str], after: bytes | None, step: int
) -> None:
    cluster.client(2).call(*mset_command("old"))
    kept = cluster.stop_before(1, step)
    cluster.client(1).send(command)
    cluster.run_until(lambda: bool(kept))
    cluster.kill(1)
    assert cluster.client(2).call("MGET", *KEYS) == [after if step == Apply else b"old"] * len(KEYS)


@pytest.mark.extended
def test_contending_large_writers_all_succeed_and_are_never_seen_in_part(cluster: TransactionCluster) -> None:
    *_, deleted, read = rounds(
        cluster, 8, [mset_command("p")], [mset_command("q")], [["DEL", *KEYS]], [["MGET", *KEYS]]
    )
    assert set(deleted) <= {0, len(KEYS)}
    assert all(len(set(values)) == 1 for values in read)


@pytest.mark.slow
def test_a_large_read_is_a_consistent_snapshot_although_a_few_keys_keep_changing(cluster: TransactionCluster) -> None:
    cluster.client(1).call(*mset_command("0"))
    transfer = [["MULTI"], ["DECR", KEYS[0]], ["INCR", KEYS[-1]], ["EXEC"]]
    *_, read = rounds(cluster, 30, transfer, transfer, [["MGET", *KEYS]])
    assert {sum(map(int, values)) for values in read} == {0}


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("busy", [0, 1])
def test_a_slow_mset_and_the_writer_of_a_busy_key_both_succeed(cluster: TransactionCluster, busy: int) -> None:
    put, scheduler = cluster.nodes[1].put, cluster.ports[1]

    def send(request: WriteRequest, reply: Any) -> None:
        """Delay the reply to the first group of intents by more than a put may wait."""
        is_slow = type(step_of(request)) is Prepare and request.key == b"30"
        put(request, (lambda answer: scheduler.call_later(1_200, lambda: reply(answer))) if is_slow else reply)

    cluster.send_steps_by(1, send)
    client, other, keys = cluster.client(1), cluster.client(2), TOO_MANY_KEYS[:-1]
    client.send(mset_command("new", keys))
    while not client.has_reply():
        assert other.call("SET", keys[busy], "other") == b"OK"
        cluster.world.run(50)
    assert client.reply() == b"OK"
    assert set(other.call("MGET", *keys[2:])) == {b"new"}


@pytest.mark.slow
def test_an_mset_that_loses_every_race_writes_nothing_and_leaves_its_keys_deletable(
    cluster: TransactionCluster,
) -> None:
    client = cluster.client(1)
    client.call(*mset_command("old"))
    cluster.use_intents(1)  # In one round, an MSET has no race to lose.
    lose_every_race(cluster)
    assert str(client.call(*mset_command("new"))).startswith("OVERLOADED")
    assert b"new" not in client.call("MGET", *KEYS)
    assert client.call("DEL", *KEYS) == len(KEYS)
    assert client.call("EXISTS", *KEYS) == 0


@pytest.mark.extended
def test_a_large_read_is_a_consistent_snapshot_although_writes_keep_moving(cluster: TransactionCluster) -> None:
    keys = TOO_MANY_KEYS[:-1]
    reader, writer = cluster.client(1), cluster.client(2)
    writer.call(*mset_command("0", keys))
    moves = cycle(zip(keys, reversed(keys), strict=True))
    for _ in range(3):
        reader.send(["MGET", *keys])
        while not reader.has_reply():
            source, target = next(moves)
            assert list(map(type, writer.multi([["DECR", source], ["INCR", target]]))) == [int, int]
        assert sum(map(int, reader.reply())) == 0


@pytest.mark.extended
def test_a_large_delete_that_keeps_losing_races_is_still_atomic(
    cluster: TransactionCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(many_keys, "_LARGE_DELETE_MS", 1)
    client, reader = cluster.client(1), cluster.client(2)
    client.call(*mset_command("old"))
    cluster.use_intents(1)
    put, steps = cluster.nodes[1].put, []

    def send(request: WriteRequest, reply: Any) -> None:
        if type(step_of(request)) is not Commit:
            put(request, reply)
            return
        steps.append(request)
        if len(steps) == 1:
            put(PutRequest(request.bucket, request.key, b"other"), lambda _: put(request, reply))

    cluster.send_steps_by(1, send)
    client.send(["DEL", *KEYS])
    cluster.run_until(lambda: len(steps) > 1)
    cluster.kill(1)
    assert reader.call("EXISTS", *KEYS) == len(KEYS)


def test_a_transaction_step_that_a_busy_node_refuses_is_retried(cluster: TransactionCluster) -> None:
    put, keys, refusals = cluster.nodes[1].put, TOO_MANY_KEYS[:-1], [Failure("overloaded", "busy")] * 2

    def send(request: WriteRequest, reply: Any) -> None:
        if refusals and type(step_of(request)) is Prepare and request.key == b"79":
            reply(refusals.pop())
        else:
            put(request, reply)

    cluster.use_intents(1)
    cluster.send_steps_by(1, send)
    assert cluster.client(1).call(*mset_command("new", keys)) == b"OK" and not refusals
    assert set(cluster.client(2).call("MGET", *keys)) == {b"new"}


@pytest.mark.parametrize(
    "command",
    [mset_command("new", TOO_MANY_KEYS), *[[name, *TOO_MANY_KEYS] for name in ("MGET", "EXISTS", "DEL", "UNLINK")]],
    ids=lambda command: command[0],
)
def test_a_command_beyond_the_key_limit_is_refused_alone_and_in_multi(
    cluster: TransactionCluster, command: list[str]
) -> None:
    client = cluster.client(1)
    client.call(*mset_command("old"))
    cluster.run_here(1)  # A leader takes only commands that are far below the real limit.
    for refusal in (client.call(*command), client.multi([command])):
        assert "transaction_keys_max" in str(refusal)
    assert client.call("MGET", *KEYS) == [b"old"] * len(KEYS)


def reserve_key(cluster: TransactionCluster, node: int, key: str, ticket: int) -> list[Any]:
    """Reserve `key` through `node`, and return a list that will receive the reply."""
    replies: list[Any] = []
    cluster.nodes[node].transactions().reserve((b"b", key[2:].encode()), ticket, 10_000, False, replies.append)
    return replies


@pytest.mark.parametrize("dies", [True, False])
def test_a_long_held_key_reservation_is_released_when_its_holders_node_dies(
    cluster: TransactionCluster, dies: bool
) -> None:
    for key in KEYS:
        reserve_key(cluster, 1, key, 1)
    cluster.world.run(50)
    if dies:
        cluster.kill(1)
    cluster.world.run(2_000)
    rivals = [reserve_key(cluster, 2, key, 2) for key in KEYS]
    cluster.world.run(500)
    assert all(rivals) == dies


@pytest.mark.parametrize("node", [1, 2, 3])
@pytest.mark.parametrize("command", [("SET", 1), ("INCR",), ("HSET", "f", 1), ("RPUSH", 1)])
def test_a_long_held_key_reservation_is_preempted_by_a_waiting_write(
    cluster: TransactionCluster, node: int, command: Any
) -> None:
    reserve_key(cluster, 1, KEYS[0], 2)
    cluster.world.run(50)
    client = cluster.client(node)
    client.send([command[0], KEYS[0], *command[1:]])
    cluster.world.run(300)
    reserve_key(cluster, 2, KEYS[0], 1)
    assert not client.has_reply() and client.reply() in (b"OK", 1)


@pytest.mark.parametrize("node", [1, 2, 3])
@pytest.mark.parametrize("reserved_ms", [0, 550])
def test_long_lived_transaction_intents_yield_to_a_waiting_write(node: int, reserved_ms: int) -> None:
    """The write may already have spent most of its timeout waiting for the key's reservation."""
    cluster, results = TransactionCluster(), list[Any]()
    primary, other = [PutRequest(b"b", key[2:].encode(), b"new") for key in KEYS[:2]]
    found, held = [reserve_key(cluster, 1, key, 1) for key in KEYS[:2]]
    cluster.run_until(lambda: bool(found and held))
    primary = replace(primary, context=found[0].context, condition=IF_UNCHANGED)
    kept, client = cluster.stop_before(1, Commit), cluster.client(node)
    client.send(["SET", KEYS[1], "other"])
    cluster.world.run(reserved_ms)
    cluster.nodes[1].transactions().commit(CommitRequest([primary, other], {}, 1, 4_000), results.append)
    assert client.reply() == b"OK"
    cluster.world.run(100)
    for send in kept:
        send()
    cluster.run_until(lambda: bool(results))
    assert client.call("MGET", *KEYS[:2]) == ([b"new", b"new"] if results[0].done else [None, b"other"])


@pytest.mark.slow
@pytest.mark.parametrize(("add", "pop", "end"), [(["ZADD", 1], "ZMPOP", "MIN"), (["RPUSH"], "LMPOP", "LEFT")])
def test_a_pop_from_many_keys_is_atomic_or_refused(
    monkeypatch: pytest.MonkeyPatch, add: Any, pop: str, end: str
) -> None:
    cluster, keys = TransactionCluster(), [f"b:{at}" for at in range(limits.ATOMIC_COMMAND_KEYS_MAX + 1)]
    client, other = cluster.client(1), cluster.client(2)
    client.send([pop, len(keys), *keys, end])
    cluster.world.run(10)
    other.multi([(add[0], key, *add[1:], "job") for key in (keys[0], keys[-1])])
    assert (client.reply() or [b"b:0"])[0] == b"b:0"
    cluster.run_here(1)  # A leader would read only as far as the first key with elements.
    cluster.server(1).database.transaction_keys_max = len(keys) - 1
    assert "at most" in str(client.call(pop, len(keys), *keys, end)) and client.call("EXISTS", keys[-1]) == 1


@pytest.mark.extended
@pytest.mark.parametrize("absent", [0, 500])
def test_a_large_delete_in_one_group_is_one_commit_and_counts_its_keys(absent: int) -> None:
    cluster, keys = SlowSyncs("none", anti_entropy=True), [f"b:{at:04}" for at in range(1_100)]
    cluster.client(2).call(*mset_command("old", keys[absent:]))
    cluster.world.run(1_000)
    syncs, replies = cluster.pipeline(2, [["DEL", *keys]])
    assert replies == [len(keys) - absent] and syncs <= 3
    assert cluster.client(3).call("EXISTS", *keys) == 0
