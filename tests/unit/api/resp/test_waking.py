"""Blocking commands wake on the write, through any node, and in the order of their arrival."""

from __future__ import annotations

from typing import Any

import pytest

from quorate.base import limits
from quorate.node.consensus.messages import KeyChanged
from tests.unit.isolated_sessions import Client, Clients

SOON_MS = 40
"""Virtual time that is enough for many messages, and much less than any polling interval."""
JOB = [b"jobs", b"a"]
WRITES: dict[str, list[tuple[Any, ...]]] = {
    "push": [("RPUSH", "jobs", "a")],
    "transaction": [("MULTI",), ("SET", "count", 1), ("RPUSH", "jobs", "a"), ("EXEC",)],
    "script": [("EVAL", "return redis.call('RPUSH', KEYS[1], 'a')", 1, "jobs")],
    "rename": [("RPUSH", "new", "a"), ("RENAME", "new", "jobs")],
}


def waiting(clients: Clients, node: int, *command: Any) -> Client:
    worker = clients.client(node)
    worker.send(command)
    assert worker.replies(SOON_MS) == []
    return worker


@pytest.mark.sample(1)
@pytest.mark.parametrize("write", WRITES)
def test_a_write_through_one_node_wakes_a_client_of_any_other(write: str) -> None:
    clients = Clients(5)
    for node in clients.servers:
        worker = waiting(clients, node, "BLPOP", "other", "jobs", 0)
        clients.client(node % 5 + 1).send(*WRITES[write])
        assert worker.replies(SOON_MS) == [JOB]
        assert not clients.servers[node].database.lines.open


@pytest.mark.parametrize("together", [False, True])
def test_clients_of_all_nodes_are_served_in_the_order_of_their_arrival(together: bool) -> None:
    clients = Clients(5)
    workers = [waiting(clients, node, "BLPOP", "jobs", 0) for node in (4, 2, 4, 5, 1, 3, 2, 1)]
    producer = clients.client(3)
    for numbers in [range(7)] if together else [[number] for number in range(7)]:
        producer.call("RPUSH", "jobs", *numbers)
    assert [worker.replies() for worker in workers] == [*[[[b"jobs", b"%d" % number]] for number in range(7)], []]


def test_clients_that_leave_or_time_out_give_up_their_places() -> None:
    clients = Clients(3)
    leaving, impatient = waiting(clients, 1, "BLPOP", "jobs", 0), waiting(clients, 1, "BLPOP", "jobs", 0.2)
    second, last = waiting(clients, 2, "BRPOPLPUSH", "jobs", "done", 0), waiting(clients, 1, "BLPOP", "jobs", 0)
    leaving.connection.connection_lost(None)
    assert impatient.replies(200) == [None]
    clients.client(3).send(("RPUSH", "jobs", "a"))
    assert second.replies(SOON_MS) == [b"a"] and last.replies() == []


def test_idle_clients_cost_little_however_many_they_are() -> None:
    clients = Clients(3)
    for _ in range(20):
        clients.client().send(("BLPOP", "jobs", 0))
    clients.cluster.world.run(100)
    gets = clients.cluster.nodes[1].measures.gets
    before = gets["ok"]
    clients.cluster.world.run(3 * limits.WATCH_RENEWAL_MS)
    assert gets["ok"] - before <= 3


def test_a_client_waits_through_the_loss_of_the_replica_that_has_its_watch() -> None:
    clients = Clients(4)
    coordinator = clients.cluster.nodes[1].coordinator
    replica = coordinator.place(coordinator.view.bucket(b"default"), b"default", b"jobs")[1].read_replicas[0]
    node = replica % 4 + 1
    worker = waiting(clients, node, "BLPOP", "jobs", 0)
    clients.cluster.kill(replica)
    assert worker.replies(SOON_MS) == []
    clients.client(node).send(("RPUSH", "jobs", "a"))
    assert worker.replies(SOON_MS) == [JOB]


def test_a_lost_wake_only_delays_the_client(monkeypatch: pytest.MonkeyPatch) -> None:
    clients = Clients(3)
    transmit = clients.cluster.transmit
    monkeypatch.setattr(clients.cluster, "transmit", lambda *sent: isinstance(sent[2], KeyChanged) or transmit(*sent))
    workers = [waiting(clients, node, "BLPOP", "jobs", 0) for node in clients.servers]
    clients.client().call("RPUSH", "jobs", "a", "a", "a")
    assert [worker.replies(limits.WATCH_RENEWAL_MS) for worker in workers] == [[JOB]] * 3


def test_a_client_keeps_waiting_while_its_key_has_another_type() -> None:
    clients = Clients(3)
    worker, producer = waiting(clients, 1, "BLPOP", "jobs", 0), clients.client(2)
    ranked = waiting(clients, 1, "BZPOPMIN", "jobs", 0)
    producer.call("SET", "jobs", "text")
    producer.together(("DEL", "jobs"), ("ZADD", "jobs", 1, "a"))
    assert ranked.replies() == [[*JOB, b"1"]] and worker.replies() == []
    producer.call("RPUSH", "jobs", "a")
    assert worker.replies() == [JOB]


def test_transactions_and_scripts_do_not_wait() -> None:
    client = Clients(3).client()
    assert client.together(("MULTI",), ("BLPOP", "jobs", 0), ("EXEC",))[-1] == [None]
    assert client.together(("MULTI",), ("RPUSH", "jobs", "a"), ("BLPOP", "jobs", 0), ("EXEC",))[-1] == [1, JOB]
    assert client.call("EVAL", "return redis.call('BRPOP', KEYS[1], 0)", 1, "jobs") is None
