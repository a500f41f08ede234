"""A command that fails reports "not done" only if it has changed nothing."""

from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.data.database import Database
from quorate.data.run_command import run_command
from quorate.data.session import Session
from quorate.data.session_settings import Options
from quorate.data.types import generic, strings
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.metadata.users import Account, User
from quorate.values.requests import PutRequest
from tests.support.clusters.transaction_cluster import bypass_leaders
from tests.support.protocols.fake_store import FakeClock, FakeScheduler, FakeStore
from tests.support.scenarios.isolated_sessions import Client, Clients

SETUP_COMMANDS = [("SET", "a", 1), ("SET", "b", 2), ("SADD", "s", "m"), ("SADD", "t", "n"), ("RPUSH", "l", "e")]
KEY_NAMES = ("a", "b", "c", "s", "t", "l", "k")
COMMANDS = [
    [("FLUSHALL",)],
    [("FLUSHDB",)],
    [("DEL", "a", "b", "s")],
    [("MSET", "a", 3, "b", 4, "c", 5)],
    [("RENAME", "a", "c")],
    [("RENAMENX", "s", "c")],
    [("COPY", "s", "c")],
    [("SMOVE", "s", "t", "m")],
    [("LMOVE", "l", "k", "LEFT", "LEFT")],
    [("SUNIONSTORE", "c", "s", "t")],
    [("ZUNIONSTORE", "c", 2, "s", "t")],
    [("EVAL", "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])", 2, "a", "b")],
    [("WATCH", "a"), ("MULTI",), ("INCR", "a"), ("INCR", "b"), ("EXEC",)],
]


def read_all_siblings(client: Client) -> list[Any]:
    return [client.call("KV.GET", name)[1] for name in KEY_NAMES]


@pytest.mark.sample(2)
@pytest.mark.parametrize("commands", COMMANDS, ids=lambda commands: commands[0][0])
@pytest.mark.parametrize("at_leader", [True, False], ids=["at the leader", "optimistic"])
def test_a_failed_command_reports_not_done_only_if_it_has_changed_nothing(
    commands: list[tuple[Any, ...]], at_leader: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    for healthy in count():
        # A flush sends requests for single keys only in always-writable buckets without `undo`.
        clients = Clients(3, BucketProperties(), undo=False) if commands[0][0].startswith("FLUSH") else Clients(3)
        # Speculative reads cannot be made to fail.
        clients.cluster.nodes[1].transactions().read_speculatively = lambda key: None
        client, node, requests = clients.client(), clients.cluster.nodes[1], count()
        client.together(*SETUP_COMMANDS)
        before = read_all_siblings(client)
        client.together(*commands[:-1])

        def failing(ask: Callable[..., None], healthy: int = healthy, requests: Any = requests) -> Callable[..., None]:
            down = Failure("unavailable", "no quorum")
            return lambda request, done, gave_up=None: ask(request, done) if next(requests) < healthy else done(down)

        store = type("Failing", (), {"__getattr__": lambda _, name, node=node: getattr(node, name)})()
        store.get, store.put, store.keys = failing(node.get), failing(node.put), failing(node.keys)
        with monkeypatch.context() as patch:
            patch.setattr(client.connection, "store", store)
            patch.setattr(client.connection.server.database, "store", store)
            if not at_leader:
                bypass_leaders(node, patch.setattr)
            reply = str(client.call(*commands[-1]))
        if not reply.startswith(("UNAVAILABLE", "UNKNOWN")):
            break
        assert reply.startswith("UNKNOWN") == (read_all_siblings(client) != before), (healthy, reply)
    assert healthy > 0 and read_all_siblings(client) != before


def test_a_script_that_exceeds_its_limits_changes_no_data(monkeypatch) -> None:
    monkeypatch.setattr("quorate.api.resp.scripting.sandbox.LONG_SCRIPT_MS_MAX", 20)
    client = Clients().client()
    assert "too long" in client.call("EVAL", "redis.call('SET', KEYS[1], 1) while true do end", 1, "a")
    assert client.call("EXISTS", "a") == 0


def test_a_command_that_fails_in_a_transaction_changes_nothing() -> None:
    client = Clients().client()
    client.together(("RPUSH", "l", "e"), ("SET", "a", 1))
    replies = client.together(("MULTI",), ("LMOVE", "l", "a", "LEFT", "LEFT"), ("RPUSH", "l", "f"), ("EXEC",))[-1]
    assert replies[0].startswith("WRONGTYPE") and replies[1] == 2


def make_database() -> tuple[Database, FakeStore, FakeClock]:
    clock = FakeClock()
    store = FakeStore(clock)
    return Database(store, clock, FakeScheduler(), lambda: 0.0), store, clock


def test_a_data_session_checks_rights_even_if_its_front_end_has_not() -> None:
    data, store, _ = make_database()
    results: list[Any] = []
    session = Session(data, Account("shop", User(write=("carts",))))
    run_command(session, strings.get(session, (b"staff", b"k")), results.append)
    run_command(session, generic.delete(session, [(b"staff", b"k")]), results.append)
    assert [result.kind for result in results] == ["caller", "caller"] and not store.requests


def test_each_request_of_a_command_gets_the_remaining_time() -> None:
    data, store, clock = make_database()
    session = Session(data, options=Options(timeout_ms=100))
    clock.monotonic += 30
    run_command(session, session.put(PutRequest(b"b", b"k", b"v")), lambda _: None)
    assert store.requests[-1].timeout_ms == 70
