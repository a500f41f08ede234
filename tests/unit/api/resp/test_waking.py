"""A write through any node wakes the clients that are blocked on its key, in the order of their arrival."""

from typing import Any

import pytest

from quorate.base import limits
from quorate.dynamo.quorum.jobs import partition_of
from quorate.node.consistent.messages import AwaitWaiters, KeyChanged
from quorate.values.consensus.read_leases import GRANT_MS
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.scenarios.isolated_sessions import Client, Clients

pytestmark = pytest.mark.cheap_cases

SHORT_WAIT_MS = 40
"""Virtual time that is enough for many messages, and much less than any polling interval."""
POPPED_JOB_REPLY = [b"jobs", b"a"]
WAKING_WRITES: dict[str, list[tuple[Any, ...]]] = {
    "push": [("RPUSH", "jobs", "a")],
    "transaction": [("MULTI",), ("SET", "count", 1), ("RPUSH", "jobs", "a"), ("EXEC",)],
    "script": [("EVAL", "return redis.call('RPUSH', KEYS[1], 'a')", 1, "jobs")],
    "rename": [("RPUSH", "new", "a"), ("RENAME", "new", "jobs")],
}


def start_blocked_worker(clients: Clients, node: int, *command: Any) -> Client:
    worker = clients.client(node)
    worker.send(command)
    assert worker.replies(SHORT_WAIT_MS) == []
    return worker


@pytest.mark.sample(1)
@pytest.mark.parametrize("write", WAKING_WRITES)
def test_a_write_through_one_node_wakes_a_client_of_any_other(write: str) -> None:
    clients = Clients(5)
    for node in clients.servers:
        worker = start_blocked_worker(clients, node, "BLPOP", "other", "jobs", 0)
        clients.client(node % 5 + 1).send(*WAKING_WRITES[write])
        assert worker.replies(SHORT_WAIT_MS) == [POPPED_JOB_REPLY]
        assert not clients.servers[node].database.lines.open


@pytest.mark.parametrize("together", [False, True])
def test_clients_of_all_nodes_are_served_in_the_order_of_their_arrival(together: bool) -> None:
    clients = Clients(5)
    workers = [start_blocked_worker(clients, node, "BLPOP", "jobs", 0) for node in (4, 2, 4, 5, 1, 3, 2, 1)]
    producer = clients.client(3)
    for numbers in [range(7)] if together else [[number] for number in range(7)]:
        producer.call("RPUSH", "jobs", *numbers)
    assert [worker.replies() for worker in workers] == [*[[[b"jobs", b"%d" % number]] for number in range(7)], []]


def test_blocked_clients_that_leave_or_time_out_lose_their_place_in_the_queue() -> None:
    clients = Clients(3)
    leaving, impatient = (
        start_blocked_worker(clients, 1, "BLPOP", "jobs", 0),
        start_blocked_worker(clients, 1, "BLPOP", "jobs", 0.2),
    )
    second, last = (
        start_blocked_worker(clients, 2, "BRPOPLPUSH", "jobs", "done", 0),
        start_blocked_worker(clients, 1, "BLPOP", "jobs", 0),
    )
    leaving.connection.connection_lost(None)
    assert impatient.replies(200) == [None]
    clients.client(3).send(("RPUSH", "jobs", "a"))
    assert second.replies(SHORT_WAIT_MS) == [b"a"] and last.replies() == []


def until_acknowledged(clients: Clients, node: int, *commands: tuple[Any, ...]) -> int:
    """Send the commands, and return the milliseconds until the last reply."""
    producer, count = clients.client(node), 0
    producer.send(*commands)
    for waited_ms in range(1, 1_000):
        count += len(producer.replies(1))
        if count == len(commands):
            return waited_ms
    raise AssertionError("no reply")


@pytest.mark.sample(1)
@pytest.mark.parametrize("write", WAKING_WRITES)
def test_a_chain_of_blocked_moves_completes_before_the_push_is_acknowledged(write: str) -> None:
    clients = Clients(4)
    for pusher, first, second in [(1, 1, 1), (2, 3, 4), (3, 4, 3), (4, 2, 2)]:
        movers = [
            start_blocked_worker(clients, first, "BRPOPLPUSH", "jobs", "next", 0),
            start_blocked_worker(clients, second, "BRPOPLPUSH", "next", "done", 0),
        ]
        assert until_acknowledged(clients, pusher, *WAKING_WRITES[write]) < limits.WATCH_WAKE_MS
        assert [mover.replies(0) for mover in movers] == [[b"a"], [b"a"]]


@pytest.mark.parametrize(
    ("blocked", "write"),
    [
        ("BZPOPMIN k 0", "ZADD k 1 a"),
        ("BRPOPLPUSH k k 0", "RPUSH k a"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s * a b"),
    ],
)
def test_blocked_clients_of_all_nodes_have_popped_when_the_push_is_acknowledged(blocked: str, write: str) -> None:
    clients = Clients(3)
    clients.client().call("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    workers = [start_blocked_worker(clients, node, *blocked.split()) for node in (1, 2, 3)]
    for worker in workers[:1] if "PUSH" in write else workers:
        assert until_acknowledged(clients, 2, tuple(write.split())) < limits.WATCH_WAKE_MS
        assert len(worker.replies(0)) == 1


def test_a_push_does_not_wait_long_for_a_node_that_has_stalled() -> None:
    clients = Clients(4)
    (stalled,) = set(clients.servers) - set(replicas_of(clients, b"jobs"))
    start_blocked_worker(clients, stalled, "BLPOP", "jobs", 0)
    clients.cluster.muted.add(stalled)
    assert until_acknowledged(clients, stalled % 4 + 1, *WAKING_WRITES["push"]) < limits.PUSH_WAIT_MS


def test_a_push_sends_no_unneeded_wakeup_messages() -> None:
    cluster = TransactionCluster()
    cluster.client(1).send(("BLPOP", "other", 0))
    cluster.world.run(SHORT_WAIT_MS)
    for node in cluster.nodes:
        cluster.client(node).call("RPUSH", "jobs", "a")
    assert not any(isinstance(message, AwaitWaiters) for _, _, message in cluster.sent)


def replicas_of(clients: Clients, key: bytes) -> tuple[int, ...]:
    view = clients.cluster.nodes[1].view.bucket(b"default")
    return view.placements[partition_of(view, b"default", key)].read_replicas


def test_many_clients_blocked_on_one_key_cause_only_one_read_per_renewal_interval() -> None:
    clients = Clients(3)
    for _ in range(20):
        clients.client().send(("BLPOP", "jobs", 0))
    clients.cluster.world.run(100)
    gets = clients.cluster.nodes[1].load.measures.gets
    before = gets["ok"]
    clients.cluster.world.run(3 * limits.WATCH_RENEWAL_MS)
    assert gets["ok"] - before <= 3


def test_a_blocked_pop_is_still_served_after_the_replica_that_it_watches_dies() -> None:
    clients = Clients(4)
    coordinator = clients.cluster.nodes[1].router
    replica = coordinator.place(coordinator.view.bucket(b"default"), b"default", b"jobs")[1].read_replicas[0]
    node = replica % 4 + 1
    worker = start_blocked_worker(clients, node, "BLPOP", "jobs", 0)
    clients.cluster.kill(replica)
    assert worker.replies(SHORT_WAIT_MS) == []
    clients.client(node).send(("RPUSH", "jobs", "a"))
    assert worker.replies(SHORT_WAIT_MS + GRANT_MS) == [POPPED_JOB_REPLY]


def test_a_lost_wakeup_message_only_delays_a_blocked_client(monkeypatch: pytest.MonkeyPatch) -> None:
    clients = Clients(3)
    transmit = clients.cluster.transmit
    monkeypatch.setattr(clients.cluster, "transmit", lambda *sent: isinstance(sent[2], KeyChanged) or transmit(*sent))
    workers = [start_blocked_worker(clients, node, "BLPOP", "jobs", 0) for node in clients.servers]
    assert until_acknowledged(clients, 1, ("RPUSH", "jobs", "a", "a", "a")) < limits.PUSH_WAIT_MS + SHORT_WAIT_MS
    assert [worker.replies(limits.WATCH_RENEWAL_MS) for worker in workers] == [[POPPED_JOB_REPLY]] * 3


def test_a_client_keeps_waiting_while_its_key_has_another_type() -> None:
    clients = Clients(3)
    worker, producer = start_blocked_worker(clients, 1, "BLPOP", "jobs", 0), clients.client(2)
    ranked = start_blocked_worker(clients, 1, "BZPOPMIN", "jobs", 0)
    producer.call("SET", "jobs", "text")
    producer.together(("DEL", "jobs"), ("ZADD", "jobs", 1, "a"))
    assert ranked.replies() == [[*POPPED_JOB_REPLY, b"1"]] and worker.replies() == []
    producer.call("RPUSH", "jobs", "a")
    assert worker.replies() == [POPPED_JOB_REPLY]


def test_blocking_commands_do_not_block_inside_transactions_and_scripts() -> None:
    client = Clients(3).client()
    assert client.together(("MULTI",), ("BLPOP", "jobs", 0), ("EXEC",))[-1] == [None]
    assert client.together(("MULTI",), ("RPUSH", "jobs", "a"), ("BLPOP", "jobs", 0), ("EXEC",))[-1] == [
        1,
        POPPED_JOB_REPLY,
    ]
    assert client.call("EVAL", "return redis.call('BRPOP', KEYS[1], 0)", 1, "jobs") is None
