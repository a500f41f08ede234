"""A blocking pop loses no element, whenever its client disconnects or loses the right to write the key."""

from collections.abc import Callable
from typing import Any

import pytest

from quorate.base import limits
from quorate.base.failure import Failure
from quorate.values.requests import WriteRequest
from tests.support.clusters.transaction_cluster import bypass_leaders
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER, user
from tests.support.scenarios.isolated_sessions import Client, Clients

pytestmark = pytest.mark.cheap_cases

KEY = "carts:jobs"
DONE_KEY = "carts:done"
BLOCKING_POPS: dict[str, tuple[Any, ...]] = {
    **{name: (name, KEY, 0) for name in ("blpop", "brpop", "bzpopmin", "bzpopmax")},
    "blmpop": ("blmpop", 0, 1, KEY, "LEFT", "COUNT", 2),
    "bzmpop": ("bzmpop", 0, 1, KEY, "MAX", "COUNT", 2),
}
BLOCKING_MOVES = [
    ("BLMOVE", KEY, DONE_KEY, "LEFT", "RIGHT", 0),
    ("BRPOPLPUSH", KEY, DONE_KEY, 0),
    ("BRPOPLPUSH", KEY, KEY, 0),
]
WAYS_TO_END_POP: dict[str, Callable[[Client], object]] = {
    "close": lambda client: client.connection.eof_received(),
    "reset": lambda client: client.connection.connection_lost(ConnectionResetError()),
    "revoked": lambda client: client.connection.server.logins.renew({"shop": user(read=("carts",))}),
    "deleted": lambda client: client.connection.server.logins.renew({}),
}


def logged_in_worker(clients: Clients) -> Client:
    clients.servers[1].logins.renew({"shop": SHOP_USER})
    worker = clients.client()
    assert worker.call("AUTH", "shop", PASSWORD) == b"OK"
    return worker


def add_two_elements(client: Client, pop: str) -> None:
    client.call(*(("ZADD", KEY, 0.1, "a", "inf", "b") if "z" in pop else ("RPUSH", KEY, "a", "b")))


def read_elements(client: Client, pop: str) -> Any:
    return client.call(*(("ZRANGE", KEY, 0, -1, "WITHSCORES") if "z" in pop else ("LRANGE", KEY, 0, -1)))


def on_first_write(
    clients: Clients,
    monkeypatch: pytest.MonkeyPatch,
    then: Callable[[], object],
    *failures: tuple[Failure, bool] | None,
) -> list[WriteRequest]:
    """Call `then` when node 1 begins its next write. Later writes report `failures`, each a pair of the failure and
    whether the write is applied anyway."""
    node, writes, left = clients.cluster.nodes[1], list[WriteRequest](), list(failures)
    put = node.put

    def watched(request: WriteRequest, reply: Callable[[Any], None], gave_up=None) -> None:
        writes.append(request)
        if len(writes) == 1:
            clients.cluster.world.at(0, then)
        elif left and (planned := left.pop(0)):
            failure, done = planned
            put(request, lambda _: reply(failure)) if done else reply(failure)
            return
        put(request, reply)

    monkeypatch.setattr(node, "put", watched)
    return writes


@pytest.mark.parametrize("pop", BLOCKING_POPS)
@pytest.mark.parametrize("ending", WAYS_TO_END_POP)
def test_a_blocking_pop_that_has_already_ended_removes_nothing(pop: str, ending: str) -> None:
    clients = Clients()
    worker, producer = logged_in_worker(clients), clients.client()
    assert worker.together(BLOCKING_POPS[pop], ("PING",)) == []
    assert worker.transport.reading, "or the node would not notice a close"
    WAYS_TO_END_POP[ending](worker)
    add_two_elements(producer, pop)
    replies = worker.replies(300)
    assert len(read_elements(producer, pop)) == (4 if "z" in pop else 2)
    if ending in ("revoked", "deleted"):
        assert replies[0].startswith("NOPERM")
    assert not worker.connection.pipeline.blocked and clients.servers[1].pops_in_flight == 0


@pytest.mark.sample(8)
@pytest.mark.parametrize("pop", BLOCKING_POPS)
@pytest.mark.parametrize("ending", WAYS_TO_END_POP)
def test_an_element_that_cannot_be_delivered_is_put_back(
    pop: str, ending: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = Clients(3)
    worker, producer = logged_in_worker(clients), clients.client(2)
    add_two_elements(producer, pop)
    before = read_elements(producer, pop)
    writes = on_first_write(clients, monkeypatch, lambda: WAYS_TO_END_POP[ending](worker))
    assert not any(isinstance(reply, list) for reply in worker.together(BLOCKING_POPS[pop]))
    assert len(writes) == 2 and read_elements(producer, pop) == before
    assert not worker.connection.pipeline.blocked and clients.servers[1].pops_in_flight == 0


def test_putting_back_the_undelivered_last_element_of_a_list_restores_its_ttl(monkeypatch: pytest.MonkeyPatch) -> None:
    clients = Clients(3)
    worker, producer = logged_in_worker(clients), clients.client(2)
    *_, expiry = producer.together(("RPUSH", KEY, "job"), ("EXPIRE", KEY, 100), ("PEXPIRETIME", KEY))
    on_first_write(clients, monkeypatch, worker.connection.eof_received)
    assert worker.together(("BRPOP", KEY, 0)) == [None]
    assert producer.together(("LRANGE", KEY, 0, -1), ("PEXPIRETIME", KEY)) == [[b"job"], expiry]


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind, done", [("unavailable", False), ("unknown", False), ("unknown", True)])
def test_an_undelivered_element_is_put_back_despite_a_failed_write(
    kind: Any, done: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = Clients(3)
    worker, producer = logged_in_worker(clients), clients.client(2)
    producer.call("RPUSH", KEY, "job", "job")
    on_first_write(clients, monkeypatch, worker.connection.eof_received, (Failure(kind, "no quorum"), done))
    worker.send(("BRPOP", KEY, 0))
    assert worker.replies(1_000) == [None]
    assert producer.call("LRANGE", KEY, 0, -1) == [b"job", b"job"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("node", [1, 2, 3])
@pytest.mark.parametrize("pop", ["blpop", "bzpopmin"])
@pytest.mark.parametrize("lost", [1, 2], ids=["pop", "put back"])
def test_a_rival_client_gets_an_element_once_despite_a_write_in_doubt(
    node: int, pop: str, lost: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One write gets an unknown outcome: either the pop, which was not applied, or the put-back, which was."""
    clients = Clients(3)
    worker, other = clients.client(node), clients.client(node % 3 + 1)
    other.call(*(("ZADD", KEY, 1, "job") if "z" in pop else ("RPUSH", KEY, "job")))
    put, writes = clients.cluster.nodes[node].put, list[WriteRequest]()

    def unreliable(request: WriteRequest, reply: Callable[[Any], None], gave_up=None) -> None:
        def lose(result: object) -> None:
            other.send(BLOCKING_POPS[pop])
            reply(Failure("unknown", "no quorum"))

        writes.append(request)
        worker.connection.eof_received()
        if len(writes) != lost:
            put(request, reply)
        else:
            put(request, lose) if lost == 2 else lose(None)

    monkeypatch.setattr(clients.cluster.nodes[node], "put", unreliable)
    worker.send(BLOCKING_POPS[pop])
    assert [reply[1] for reply in other.replies(1_000)] == [b"job"]
    assert worker.replies() == [None] and read_elements(other, pop) == []


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("lost", [1, 2], ids=["pop", "put back"])
@pytest.mark.parametrize("outcome", ["done", "not done", "unavailable"])
def test_an_element_is_delivered_once_after_a_long_outage(
    lost: int, outcome: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = Clients(3)
    worker, neighbour, other = clients.client(), clients.client(), clients.client(2)
    other.call("RPUSH", KEY, "job")
    put, writes = clients.cluster.nodes[1].put, list[WriteRequest]()
    failure = Failure("unavailable" if outcome == "unavailable" else "unknown", "no quorum")

    def unreliable(request: WriteRequest, reply: Callable[[Any], None], gave_up=None) -> None:
        writes.append(request)
        worker.connection.eof_received()
        if len(writes) < lost:
            put(request, reply)
        elif len(writes) == lost and outcome == "done":
            put(request, lambda _: reply(failure))
        else:
            reply(failure)

    monkeypatch.setattr(clients.cluster.nodes[1], "put", unreliable)
    worker.send(BLOCKING_POPS["blpop"])
    worker.replies(limits.REQUEUE_MS_MAX + 2_000)
    assert neighbour.together(("MULTI",), ("EXISTS", KEY), ("EXEC",))[-1] in ([0], [1]), "the key is not locked"
    delivered = [other.call("LPOP", KEY)]
    monkeypatch.undo()
    worker.replies(3_000)
    delivered += [other.call("LPOP", KEY), other.call("LPOP", KEY)]
    assert list(filter(None, delivered)) == [b"job"]
    assert clients.servers[1].pops_in_flight == 0


@pytest.mark.parametrize("done", [False, True])
def test_a_client_gets_its_element_although_the_answer_to_the_write_was_lost(
    done: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = Clients(3)
    worker, node = clients.client(), clients.cluster.nodes[1]
    add_two_elements(worker, "blpop")

    def unknown(request: WriteRequest, reply: Callable[[Any], None], gave_up=None) -> None:
        monkeypatch.undo()
        failure = Failure("unknown", "no quorum")
        node.put(request, lambda _: reply(failure)) if done else reply(failure)

    monkeypatch.setattr(node, "put", unknown)
    worker.send(BLOCKING_POPS["blpop"])
    assert worker.replies(500) == [[KEY.encode(), b"a"]] and read_elements(worker, "blpop") == [b"b"]


@pytest.mark.sources
@pytest.mark.parametrize("move", BLOCKING_MOVES)
def test_a_blocking_move_that_cannot_be_delivered_is_undone(
    move: tuple[Any, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = Clients(3)
    worker, producer = clients.client(), clients.client(2)
    add_two_elements(producer, "blpop")
    monkeypatch.setattr(worker.connection, "flush_soon", lambda: None)
    worker.together(move)
    assert read_elements(producer, "blpop") != [b"a", b"b"]
    worker.connection.connection_lost(ConnectionResetError())
    producer.replies()
    assert read_elements(producer, "blpop") == [b"a", b"b"] and producer.call("EXISTS", DONE_KEY) == 0


@pytest.mark.sample(2)
@pytest.mark.parametrize("pop", BLOCKING_POPS)
@pytest.mark.parametrize("done", [False, True])
def test_a_pop_in_doubt_takes_nothing_for_a_departed_client(
    pop: str, done: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = Clients(3)
    worker, producer = logged_in_worker(clients), clients.client(2)
    add_two_elements(producer, pop)
    before, node = read_elements(producer, pop), clients.cluster.nodes[1]

    def unknown(request: WriteRequest, reply: Callable[[Any], None], gave_up=None) -> None:
        monkeypatch.undo()
        worker.connection.eof_received()
        failure = Failure("unknown", "no quorum")
        node.put(request, lambda _: reply(failure)) if done else reply(failure)

    monkeypatch.setattr(node, "put", unknown)
    worker.send(BLOCKING_POPS[pop])
    worker.replies(1_000)
    assert read_elements(producer, pop) == before
    assert not worker.connection.pipeline.blocked and clients.servers[1].pops_in_flight == 0


@pytest.mark.sample(2)
@pytest.mark.sources
@pytest.mark.parametrize(("push", "pop"), [("RPUSH", "BLPOP"), ("LPUSH", "BRPOP"), ("RPUSH", "BRPOP")])
@pytest.mark.parametrize("jobs", ["abc", "abcde"])
def test_elements_that_are_put_back_together_keep_their_order(
    push: str, pop: str, jobs: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = Clients(3)
    workers, producer = [clients.client() for _ in range(3)], clients.client(2)
    producer.call(push, KEY, *jobs)
    before = read_elements(producer, pop)
    for worker in workers:
        # Each client has disconnected by the time that its reply would be written.
        monkeypatch.setattr(worker.connection, "flush_soon", lambda: None)
        worker.send((pop, KEY, 0))
        worker.replies(50)
    assert len(read_elements(producer, pop)) == len(jobs) - 3
    if pop[1] != push[0]:
        producer.call(push, KEY, "later")
        before = [*before, b"later"] if push == "RPUSH" else [b"later", *before]
    for worker in workers:
        worker.connection.connection_lost(ConnectionResetError())
    producer.replies(200)
    assert read_elements(producer, pop) == before


def test_a_stopping_node_delivers_popped_elements_and_pops_no_more(monkeypatch: pytest.MonkeyPatch) -> None:
    clients = Clients(3)
    first, second, producer = clients.client(), clients.client(), clients.client(2)
    producer.call("RPUSH", KEY, "a", "b")
    on_first_write(clients, monkeypatch, lambda: [one.connection.flow.close_after_replies() for one in (first, second)])
    bypass_leaders(clients.cluster.nodes[1])  # This makes the second pop wait.
    first.send(("BLPOP", KEY, 0))
    second.send(("BLPOP", KEY, 0))
    assert first.replies() == [[KEY.encode(), b"a"]] and second.replies() == [None]
    assert producer.call("LRANGE", KEY, 0, -1) == [b"b"]


def test_commands_pipelined_after_a_blocked_pop_run_in_order() -> None:
    clients = Clients()
    worker = clients.client()
    worker.send(("BLPOP", KEY, 0), ("ECHO", 0))
    for number in range(1, 4):
        assert worker.together(("ECHO", number)) == []
    clients.client().call("RPUSH", KEY, "a")
    assert worker.replies(200) == [[KEY.encode(), b"a"], b"0", b"1", b"2", b"3"]
    assert worker.call("PING") == b"PONG"


@pytest.mark.parametrize("waits", [False, True])
def test_a_half_close_drops_only_the_commands_behind_a_blocked_pop(waits: bool) -> None:
    clients = Clients(3)
    worker = clients.client()
    worker.call("RPUSH", "other" if waits else KEY, "a")
    worker.send(("BLPOP", KEY, 0))
    worker.send(("SET", "k", "v"), ("GET", "k"))
    worker.connection.eof_received()
    assert worker.replies(300) == ([None] if waits else [None, b"OK", b"v"])
    assert worker.transport.closed


def test_a_client_that_pipelines_too_much_after_a_blocked_pop_is_disconnected() -> None:
    """With its input buffer full, the node stops reading, and could no longer notice that the client has left."""
    clients = Clients()
    worker, producer = clients.client(), clients.client()
    worker.together(("BLPOP", KEY, 0))
    for _ in range(limits.BLOCKED_INPUT_BYTES_MAX // limits.MIB):
        assert worker.transport.reading
        worker.send(("ECHO", bytes(limits.MIB)))
    assert not worker.transport.reading
    producer.call("RPUSH", KEY, "a")
    [error] = worker.replies(200)
    assert error.startswith("ERR") and worker.transport.closed
    assert producer.call("LLEN", KEY) == 1


def test_an_element_is_not_popped_while_its_reply_cannot_be_sent() -> None:
    clients = Clients()
    worker, producer = clients.client(), clients.client()
    producer.call("RPUSH", KEY, "a")
    worker.together(("KV.CLUSTER", "UNORDERED"), ("BLPOP", "empty", 1), ("BLPOP", KEY, 0.1))
    assert producer.call("LLEN", KEY) == 1
    assert worker.replies(1_000) == [None, [KEY.encode(), b"a"]]


def test_a_failed_pop_from_one_key_does_not_lose_the_element_of_another(monkeypatch: pytest.MonkeyPatch) -> None:
    """The second and the third pop wait for the first, and then run as one batch."""
    clients = Clients(3)
    workers, producer = [clients.client() for _ in range(3)], clients.client(2)
    producer.together(("RPUSH", "high", 1, 2), ("RPUSH", "low", 3))
    on_first_write(clients, monkeypatch, lambda: None, None, (Failure("unavailable", "no quorum"), False))
    for worker in workers:
        worker.send(("BLPOP", "high", "low", 0))
    assert [worker.replies() for worker in workers] == [[[b"high", b"1"]], [[b"high", b"2"]], [[b"low", b"3"]]]
    assert producer.call("EXISTS", "high", "low") == 0


@pytest.mark.sample(2)
@pytest.mark.parametrize("node", [1, 2, 3])
def test_a_blocking_pop_keeps_its_key_order_when_a_transaction_fills_several_keys(node: int) -> None:
    clients = Clients(3)
    workers, producer = [clients.client(node) for _ in range(4)], clients.client()
    for worker in workers:
        assert worker.together(("BLPOP", "c", "b", "a", 0)) == []
    # The lowest key is the transaction's primary, so its waiters wake first.
    producer.together(("MULTI",), ("RPUSH", "c", 1, 2), ("RPUSH", "b", 3), ("RPUSH", "a", 4), ("EXEC",))
    assert [worker.replies() for worker in workers] == [[[b"c", b"1"]], [[b"c", b"2"]], [[b"b", b"3"]], [[b"a", b"4"]]]


def test_a_client_does_not_take_an_element_ahead_of_a_client_that_has_waited_longer() -> None:
    clients = Clients(3)
    older, younger, producer = clients.client(1), clients.client(2), clients.client(3)
    assert older.together(("BLPOP", "b", 0)) == younger.together(("BLPOP", "b", "a", 0)) == []
    producer.together(("MULTI",), ("RPUSH", "b", 1), ("RPUSH", "a", 2), ("EXEC",))
    assert (older.replies(), younger.replies()) == ([[b"b", b"1"]], [[b"a", b"2"]])
