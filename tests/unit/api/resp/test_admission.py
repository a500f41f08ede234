"""Connections wait for a busy node, the heaviest first."""

import pytest

from quorate.api.logins import Login
from quorate.base.limits import COMMAND_WAIT_MS_MAX
from quorate.metadata.users import Account, User
from tests.support.protocols.resp_session import Session


@pytest.fixture
def busy():
    """A client whose commands fill the window."""
    session = Session()
    session.store.mode = "held"
    session.server.queue.window = 2
    session.send("GET a", "GET b")
    return session


def connect(busy, *commands, user=""):
    session = Session(server=busy.server)
    if user:
        session.connection.log_in(Login(Account(user, User(admin=True))))
    session.send(*commands)
    session.scheduler.run()
    return session


def finish(busy):
    """Answer all requests, and return their keys in the order of their admission."""
    while busy.store.held:
        busy.store.release()
        busy.scheduler.run()
    assert busy.server.queue.in_flight == 0
    return [request.key for request in busy.store.requests[2:]]


def test_commands_wait_and_keep_their_order(busy):
    client = connect(busy, "SET k 1", "PING")
    client.send("GET k")
    assert len(busy.store.requests) == 2
    finish(busy)
    assert client.replies() == [b"OK", b"PONG", b"1"] and client.transport.reading


def test_commands_without_keys_do_not_wait(busy):
    assert connect(busy, "PING").replies() == [b"PONG"]


def test_a_light_connection_overtakes_a_heavy_one(busy):
    busy.send("GET heavy")
    connect(busy, "GET light")
    assert finish(busy) == [b"light", b"heavy"]


def test_the_connections_of_a_user_have_one_share(busy):
    for _ in range(10):
        connect(busy, "GET heavy", user="bulk")
    connect(busy, "GET light", user="shop")
    assert finish(busy).index(b"light") == 0


def test_a_single_command_overtakes_pipelines_that_have_used_nothing_yet(busy):
    for _ in range(5):
        connect(busy, "GET c", "GET d")
    connect(busy, "GET light")
    assert [request.key for request in busy.store.requests[2:]] == [b"light"]


def test_single_commands_do_not_starve_a_pipeline(busy):
    connect(busy, "GET c", "GET d")
    for _ in range(10):
        connect(busy, "GET light")
    assert finish(busy).index(b"d") <= 2


def test_a_long_pipeline_takes_turns_with_others(busy):
    clients = [connect(busy, *[f"SET {name}{number} 1" for number in range(30)]) for name in "xy"]
    assert finish(busy).index(b"y0") < 10
    assert [client.replies() for client in clients] == [[b"OK"] * 30] * 2


def test_a_waiting_command_survives_a_half_close_but_not_a_timeout(busy):
    connect(busy, "SET lost 1").time_out()
    client = connect(busy, "SET kept 1")
    client.close_its_side()
    assert finish(busy) == [b"kept"]
    assert client.replies() == [b"OK"] and client.transport.closed


@pytest.mark.parametrize("commands", [["SET k 1"], ["MULTI", "SET k 1", "EXEC"]])
def test_a_command_that_has_waited_too_long_is_refused_whole(busy, commands):
    client = connect(busy, *commands, "PING")
    client.pass_time(COMMAND_WAIT_MS_MAX)
    client.scheduler.run()
    *_, refusal, pong = client.replies()
    assert str(refusal).startswith("OVERLOADED") and pong == b"PONG"
    assert finish(busy) == []


def test_an_ordered_pipeline_does_not_continue_after_a_refused_command(busy):
    busy.server.configured_as_redis = True
    client = connect(busy, "SET k 1", "SET k 2", "INCR n")
    client.pass_time(COMMAND_WAIT_MS_MAX)
    client.scheduler.run()
    assert [str(reply).split()[0] for reply in client.replies()] == ["OVERLOADED", "UNAVAILABLE", "UNAVAILABLE"]
    assert finish(busy) == []
    client.send("SET later 1")
    assert finish(busy) == [b"later"]


def test_stuck_commands_do_not_block_the_others_for_long(busy, monkeypatch):
    monkeypatch.setattr(busy.store.pressure, "limit", lambda: 2)
    busy.store.mode = "at once"
    client = connect(busy, "SET k 1")
    client.pass_time(100)
    assert client.replies() == []
    for _ in range(12):
        client.pass_time(100)
    assert client.replies() == [b"OK"]
