"""Connections wait for a busy node, the heaviest first."""

import pytest

from quorate.api.logins import Login
from quorate.base.admission.window import next_window
from quorate.base.limits import COMMAND_WAIT_MS_MAX
from quorate.metadata.users import Account, User
from tests.support.protocols.resp_session import Session
from tests.support.scenarios.planted_bugs import caught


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


def wait_for(busy, milliseconds):
    """Let time pass in ticks, while the window stays full."""
    for _ in range(milliseconds // 100):
        busy.server.queue.count(busy.connection._turn.seat, 10_000)
        busy.pass_time(100)
    busy.server.queue.window = 2


def begin_peak(busy, user=""):
    """Three clients give up after a second."""
    crowd = [connect(busy, "GET gone", user=user) for _ in range(3)]
    wait_for(busy, 1_000)
    for client in crowd:
        client.close_its_side()
    wait_for(busy, 100)
    assert busy.server.queue.is_peak


@pytest.mark.parametrize("commands", [["GET k"], ["MGET a b", "GET k"], ["MULTI", "INCR k", "EXEC"]])
def test_a_client_that_gives_up_in_the_queue_costs_no_work_and_no_connection(busy, commands):
    client = connect(busy, *commands)
    busy.clock.monotonic += 100
    client.close_its_side()
    assert client.transport.closed and len(busy.server.connections) == 1
    assert finish(busy) == []
    assert busy.server.queue.departures.total == 1


def test_one_client_that_gives_up_begins_no_peak(busy):
    connect(busy, "GET gone").time_out()
    wait_for(busy, 200)
    assert not busy.server.queue.is_peak


@pytest.mark.parametrize("user", ["", "shop"])
def test_the_newest_goes_first_while_clients_give_up(busy, user):
    begin_peak(busy, user)
    connect(busy, "GET first", "GET second", user=user)  # This one may overtake.
    for name in "xyz":
        connect(busy, f"GET {name}", user=user)
    assert [key for key in finish(busy) if len(key) == 1] == [b"z", b"y", b"x"]


@pytest.mark.parametrize("user", ["", "shop"])
def test_clients_that_sent_and_closed_all_run_at_a_peak_but_leave_room_for_those_that_wait(busy, user):
    """A proxy that connects late delivers the requests of departed clients in this way."""
    begin_peak(busy, user)
    closed = [f"closed{number}".encode() for number in range(20)]
    for key in closed:
        connect(busy, f"SET {key.decode()} 1", user=user).close_its_side()
    wait_for(busy, 1_500)
    for _ in range(6):
        connect(busy, "GET waits", user=user)
    keys = finish(busy)
    assert sorted(key for key in keys if key != b"waits") == sorted(closed)
    assert b"waits" not in keys[-8:] and keys.count(b"waits") == 6


def test_another_users_clients_keep_their_order_and_wait_for_no_proof_of_patience(busy):
    begin_peak(busy)
    for name in "xyz":
        connect(busy, f"GET {name}", user="jobs")
    wait_for(busy, 700)
    assert finish(busy) == [b"x", b"y", b"z"]


def test_a_client_that_is_about_to_give_up_starts_only_once_it_has_outwaited_the_others(busy):
    begin_peak(busy)
    client = connect(busy, "GET k")
    wait_for(busy, 600)
    assert finish(busy) == []
    for _ in range(7):
        busy.pass_time(100)
    assert finish(busy) == [b"k"] and client.replies() == [None]


def test_a_patient_client_goes_before_the_crowd_from_then_on(busy):
    begin_peak(busy)
    patient = connect(busy, "GET patient")
    wait_for(busy, 1_300)
    finish(busy)
    busy.send("GET a", "GET b")
    patient.send("GET again")
    for _ in range(20):
        connect(busy, "GET crowd")
    assert b"again" in finish(busy)[:8]


@pytest.mark.sources
def test_serving_the_oldest_first_at_a_peak_is_caught(busy):
    with caught("the-oldest-goes-first-at-a-peak"):
        test_the_newest_goes_first_while_clients_give_up(busy, "")


@pytest.mark.sources
def test_keeping_the_patient_in_the_crowd_is_caught(busy):
    with caught("the-patient-never-leave-the-crowd"):
        test_a_patient_client_goes_before_the_crowd_from_then_on(busy)


@pytest.mark.parametrize("ends", [True, False])
def test_the_command_of_a_client_that_has_reset_its_connection_counts_until_it_ends_or_is_stuck(busy, ends):
    begin_peak(busy)
    finish(busy)
    queue = busy.server.queue
    connect(busy, "GET slow").time_out()
    assert queue.in_flight == 1
    if ends:
        finish(busy)
    else:
        for _ in range(12):
            busy.pass_time(100)
    assert queue.in_flight == 0 and len(queue.seats()) == 1


@pytest.mark.parametrize("per_s", [220, 3_000])
def test_the_window_holds_a_quarter_of_a_short_timeout(per_s):
    window = 256
    for _ in range(10):
        window = next_window(window, per_s / 1_000, 250.0, 0.0, False)
    assert window == pytest.approx(per_s * 0.25 / 4, abs=2)


def test_a_pipeline_that_has_begun_finishes_at_a_peak(busy):
    begin_peak(busy)
    connect(busy, "GET other")
    connect(busy, *[f"GET {number}" for number in range(200)])
    assert finish(busy)[-1] == b"other"


def test_the_oldest_goes_first_again_after_the_peak(busy):
    begin_peak(busy)
    wait_for(busy, 4_000)
    assert not busy.server.queue.is_peak
    for name in "xyz":
        connect(busy, f"GET {name}", user="shop")
    assert finish(busy) == [b"x", b"y", b"z"]


def test_a_command_with_a_deadline_waits_with_the_time_that_is_left(busy):
    connect(busy, "KV.GET k TIMEOUT 1000")
    busy.clock.monotonic += 300
    assert finish(busy) == [b"k"]
    assert busy.store.requests[-1].timeout_ms == 700


def test_commands_that_have_used_half_of_their_time_are_refused_but_not_those_behind_them(busy):
    sent_ms = 5_000
    client = connect(busy, *[f"KV.GET {key} TIMEOUT {limit}@{sent_ms}" for key, limit in ("a9", "b9", ("c", 900))])
    client.pass_time(7)
    assert finish(busy) == [b"c"]
    assert [str(reply).split()[0] for reply in client.replies()[:2]] == ["OVERLOADED"] * 2


@pytest.mark.parametrize(("missed", "is_small"), [(1, False), (10, True)])
def test_missed_deadlines_shrink_the_window_as_timeouts_do_but_begin_no_peak(busy, missed, is_small):
    queue = busy.server.queue
    wait_for(busy, 100)
    connect(busy, "GET light")
    clients = [connect(busy, "KV.GET k TIMEOUT 100") for _ in range(missed)]
    wait_for(busy, 100)
    assert all(str(client.replies()[0]).startswith("OVERLOADED") for client in clients)
    for _ in range(8):
        queue.note_busy()
        busy.pass_time(100)
    assert (queue.window < queue.sizes.least) == is_small and not queue.is_peak


def test_refusals_beyond_their_budget_come_later_and_cost_nothing_if_the_client_has_left(busy):
    busy.server.queue.refusals.per_tick = 1
    wait_for(busy, 100)
    connect(busy, "GET light")
    first, departed, last = [connect(busy, "KV.GET k TIMEOUT 200") for _ in range(3)]
    wait_for(busy, 100)
    assert [len(client.replies()) for client in (first, departed, last)] == [1, 0, 0]
    departed.close_its_side()
    assert finish(busy) == [b"light"]
    last.pass_time(100)
    assert str(last.replies()[0]).startswith("OVERLOADED") and not departed.replies()


def test_a_port_at_its_limit_tells_the_queue_for_a_second():
    first = Session(connections_max=1)
    assert not first.server.queue.is_losing_clients()
    Session(server=first.server)
    assert first.server.queue.is_losing_clients()
    first.clock.monotonic += 1_000
    assert not first.server.queue.is_losing_clients()


def test_large_values_wait_their_turn():
    first = Session()
    first.store.mode = "held"
    clients = [connect(first, ["SET", f"k{number}", bytes(1_000_000)]) for number in range(20)]
    assert 2 <= len(first.store.requests) <= 9
    finish(first)
    assert [client.replies() for client in clients] == [[b"OK"]] * 20


def test_commands_that_end_at_once_fill_the_window_until_their_replies_leave():
    first = Session()
    first.server.queue.window = 2
    clients = [Session(server=first.server) for _ in range(5)]
    for client in clients:
        client.send("GET k")
    assert len(first.store.requests) == 2
    first.scheduler.run()
    assert [client.replies() for client in clients] == [[None]] * 5
    assert first.server.queue.in_flight == 0


def test_a_large_value_does_not_take_the_room_of_light_clients(busy):
    connect(busy, "GET c", "GET d")
    connect(busy, ["SET", "large", bytes(100_000)])
    connect(busy, "GET light")
    assert [request.key for request in busy.store.requests[2:]] == [b"light"]
