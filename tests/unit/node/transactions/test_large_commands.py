"""MSET, DEL and MGET with more keys than a transaction may reserve."""

from __future__ import annotations

from typing import Any

import pytest
from hiredis import ReplyError

from quorate.core import limits
from quorate.core.store import Failure, PutRequest
from quorate.core.transactions import APPLY, COMMIT, PREPARE
from tests.unit.node.transactions.test_isolation import rounds
from tests.unit.transaction_cluster import TransactionCluster

KEYS = [f"b:{at:02}" for at in range(12)]
TOO_MANY = [f"b:{at:02}" for at in range(81)]


def mset(value: str, keys: list[str] = KEYS) -> list[str]:
    return ["MSET", *[word for key in keys for word in (key, value)]]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> TransactionCluster:
    monkeypatch.setattr(limits, "ATOMIC_COMMAND_KEYS_MAX", 4)
    monkeypatch.setattr(limits, "ISOLATED_KEYS_MAX", len(TOO_MANY) - 1)
    return TransactionCluster()


def lose_every_race(cluster: TransactionCluster) -> None:
    put = cluster.nodes[1].put

    def send(request: PutRequest, reply: Any) -> None:
        if request.step is not None and request.step.action == COMMIT:
            put(PutRequest(request.bucket, request.key, b"other"), lambda _: put(request, reply))
        else:
            put(request, reply)

    cluster.send_steps_by(1, send)


@pytest.mark.parametrize(("command", "after"), [(mset("new"), b"new"), (["DEL", *KEYS], None)])
@pytest.mark.parametrize("step", [COMMIT, APPLY])
def test_the_death_of_the_coordinator_leaves_all_or_nothing(
    cluster: TransactionCluster, command: list[str], after: bytes | None, step: int
) -> None:
    cluster.client(2).call(*mset("old"))
    kept = cluster.stop_before(1, step)
    cluster.client(1).send(command)
    cluster.run_until(lambda: bool(kept))
    cluster.kill(1)
    assert cluster.client(2).call("MGET", *KEYS) == [after if step == APPLY else b"old"] * len(KEYS)


def test_contending_writers_get_through_and_are_never_seen_in_part(cluster: TransactionCluster) -> None:
    *_, deleted, read = rounds(cluster, 8, [mset("p")], [mset("q")], [["DEL", *KEYS]], [["MGET", *KEYS]])
    assert set(deleted) <= {0, len(KEYS)}
    assert all(len(set(values)) == 1 for values in read)


def test_a_read_is_of_one_moment_although_a_few_keys_keep_changing(cluster: TransactionCluster) -> None:
    cluster.client(1).call(*mset("0"))
    transfer = [["MULTI"], ["DECR", KEYS[0]], ["INCR", KEYS[-1]], ["EXEC"]]
    *_, read = rounds(cluster, 30, transfer, transfer, [["MGET", *KEYS]])
    assert {sum(map(int, values)) for values in read} == {0}


@pytest.mark.parametrize("busy", [0, 1])
def test_a_slow_mset_and_the_writer_of_a_busy_key_both_succeed(cluster: TransactionCluster, busy: int) -> None:
    put, scheduler = cluster.nodes[1].put, cluster.ports[1]

    def send(request: PutRequest, reply: Any) -> None:
        """The first group of intents takes longer than a put may wait."""
        is_slow = request.step is not None and request.step.action == PREPARE and request.key == b"30"
        put(request, (lambda answer: scheduler.call_later(1_200, lambda: reply(answer))) if is_slow else reply)

    cluster.send_steps_by(1, send)
    client, other, keys = cluster.client(1), cluster.client(2), TOO_MANY[:-1]
    client.send(mset("new", keys))
    while not client.has_reply():
        assert other.call("SET", keys[busy], "other") == b"OK"
        cluster.world.run(50)
    assert client.reply() == b"OK"
    assert set(other.call("MGET", *keys[2:])) == {b"new"}


def test_if_every_race_is_lost_mset_writes_nothing_and_del_still_works(cluster: TransactionCluster) -> None:
    client = cluster.client(1)
    client.call(*mset("old"))
    lose_every_race(cluster)
    assert str(client.call(*mset("new"))).startswith("OVERLOADED")
    assert b"new" not in client.call("MGET", *KEYS)
    assert client.call("DEL", *KEYS) == len(KEYS)
    assert client.call("EXISTS", *KEYS) == 0


def test_a_step_that_a_busy_node_refuses_is_repeated(cluster: TransactionCluster) -> None:
    put, keys, refusals = cluster.nodes[1].put, TOO_MANY[:-1], [Failure("overloaded", "busy")] * 2

    def send(request: PutRequest, reply: Any) -> None:
        if refusals and request.step is not None and request.step.action == PREPARE and request.key == b"79":
            reply(refusals.pop())
        else:
            put(request, reply)

    cluster.send_steps_by(1, send)
    assert cluster.client(1).call(*mset("new", keys)) == b"OK" and not refusals
    assert set(cluster.client(2).call("MGET", *keys)) == {b"new"}


def test_past_the_limit_mset_is_refused_and_the_others_keep_working(cluster: TransactionCluster) -> None:
    client = cluster.client(1)
    client.call(*mset("old"))
    assert isinstance(client.call(*mset("new", TOO_MANY)), ReplyError)
    assert isinstance(client.multi([mset("new", TOO_MANY)])[0], ReplyError)
    assert client.call("MGET", *TOO_MANY) == [b"old"] * len(KEYS) + [None] * (len(TOO_MANY) - len(KEYS))
    assert client.call("DEL", *TOO_MANY) == len(KEYS)


@pytest.mark.parametrize("dies", [True, False])
def test_a_long_reservation_ends_with_its_node(cluster: TransactionCluster, dies: bool) -> None:
    for key in KEYS:
        cluster.nodes[1].transactions().reserve((b"b", key[2:].encode()), 1, 10_000, False, lambda _: None)
    cluster.world.run(50)
    if dies:
        cluster.kill(1)
    cluster.world.run(2_000)
    clients = {key: cluster.client(2) for key in KEYS}
    for key, client in clients.items():
        client.send(["SET", key, "new"])
    assert all(client.reply() == b"OK" for client in clients.values()) == dies
