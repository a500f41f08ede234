"""A client's connection: order, bounds, backpressure both ways, time limits, authentication."""

import weakref

import hiredis
import pytest

from quorate.api.sockets import Timeouts
from quorate.base import limits
from quorate.base.admission.client_memory import ClientMemory
from quorate.base.failure import Failure
from tests.support.protocols.fake_store import FakeClock
from tests.support.protocols.resp_session import Session, command


def test_replies_keep_the_order_of_their_commands_however_they_complete() -> None:
    session = Session()
    for key in "abc":
        session.call("SET", key, f"value of {key}")
    session.store.mode = "held"
    session.transport.written.clear()
    session.receive(command("GET", "a") + command("PING") + command("GET", "b") + command("GET", "c"))
    session.store.release(2)
    session.scheduler.run()
    assert session.replies() == []
    session.store.release(0)
    session.scheduler.run()
    assert session.replies() == [b"value of a", b"PONG"]
    session.store.release(0)
    session.scheduler.run()
    assert session.replies() == [b"value of b", b"value of c"]


def test_all_replies_of_one_event_loop_iteration_are_sent_in_one_socket_write() -> None:
    session = Session()
    session.receive(b"".join(command("SET", f"k{i}", i) for i in range(50)) + b"PING\r\n")
    assert len(session.transport.written) == 1
    assert session.replies() == [b"OK"] * 50 + [b"PONG"]


def test_a_pipeline_beyond_the_in_flight_limit_waits_and_loses_no_command() -> None:
    session = Session()
    session.store.mode = "held"
    count = limits.PIPELINE_COMMANDS_MAX + 300
    session.receive(b"".join(command("ECHO" if i % 99 else "GET", f"k{i}") for i in range(2 * count)))
    assert len(session.connection.pipeline.pending) == limits.PIPELINE_COMMANDS_MAX
    assert not session.transport.reading
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    assert session.replies() == [f"k{i}".encode() if i % 99 else None for i in range(2 * count)]
    assert session.transport.reading
    assert session.connection.pipeline.held_bytes == 0


def test_the_total_size_of_a_connections_incoming_values_is_limited() -> None:
    session = Session(memory=ClientMemory(FakeClock(), connection_bytes_max=40_000))
    session.store.mode = "held"
    session.receive(command("SET", "k", "v" * 12_000) * 10)
    assert len(session.connection.pipeline.pending) == 4
    assert not session.transport.reading
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    assert session.replies() == [b"OK"] * 10
    assert session.transport.reading
    assert session.connection.pipeline.held_bytes == 0


def test_a_client_may_send_its_whole_pipeline_before_it_reads() -> None:
    session = Session()
    session.connection.pause_writing()
    for _ in range(3):
        session.receive(command("PING"))
        assert session.transport.reading
    assert session.replies() == []
    session.connection.resume_writing()
    session.scheduler.run()
    assert session.transport.reading
    assert session.replies() == [b"PONG"] * 3


def test_input_from_a_client_that_does_not_read_is_limited_to_its_share_of_memory() -> None:
    session = Session(memory=ClientMemory(FakeClock(), connection_bytes_max=limits.MIB))
    session.connection.pause_writing()
    text, sent = b"x" * 100_000, 0
    while session.transport.reading and sent < 20:
        session.receive(command("ECHO", text))
        sent += 1
    assert sent == 11
    session.connection.resume_writing()
    session.scheduler.run()
    assert session.transport.reading
    assert session.replies() == [text] * sent


def test_a_client_that_never_reads_is_closed() -> None:
    session = Session()
    session.connection.pause_writing()
    session.pass_time(limits.COMMAND_TIMEOUT_MS - 1)
    assert not session.transport.aborted
    session.pass_time(2)
    assert session.transport.aborted


@pytest.mark.parametrize("state", ["backlog", "half close", "QUIT"])
def test_a_slow_reader_is_closed_only_once_it_stops_reading(state: str) -> None:
    session = Session()
    session.transport.taken = False
    session.receive(command("ECHO", bytes(limits.MIB)))
    if state == "backlog":
        session.connection.pause_writing()
    elif state == "half close":
        session.close_its_side()
    else:
        session.receive(command("QUIT"))
    for _ in range(10):
        session.pass_time(limits.COMMAND_TIMEOUT_MS // 4)
        session.transport.written = [b"".join(session.transport.written)[limits.COMMAND_PROGRESS_BYTES_MIN // 2 :]]
    assert not session.transport.aborted
    for _ in range(6):
        session.pass_time(limits.COMMAND_TIMEOUT_MS // 4)
    assert session.transport.aborted


def test_a_protocol_error_is_answered_in_order_and_closes_the_connection() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("GET", "a") + b"*1\r\n$1000000000\r\n" + command("PING"))
    assert not session.transport.closed
    session.store.release()
    session.scheduler.run()
    first, second = session.replies()
    assert first is None
    assert isinstance(second, hiredis.ReplyError)
    assert "Protocol error: invalid bulk length" in str(second)
    assert session.transport.closed


def test_quit_and_end_of_file_close_the_connection_after_the_pending_replies() -> None:
    for ending in ("quit", "eof"):
        session = Session()
        session.store.mode = "held"
        session.receive(command("GET", "a"))
        if ending == "quit":
            session.receive(command("QUIT") + command("PING"))
        else:
            assert session.connection.eof_received()
        assert not session.transport.closed
        session.store.release()
        session.scheduler.run()
        assert session.replies() == ([None, b"OK"] if ending == "quit" else [None])
        assert session.transport.closed


def test_end_of_file_closes_immediately_if_no_reply_is_pending() -> None:
    session = Session()
    session.connection.eof_received()
    assert session.transport.closed


def test_no_reply_is_sent_to_a_disconnected_client() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("GET", "a") + command("GET", "b"))
    session.time_out()
    assert not session.connection.pipeline.pending, "what waits for it is let go"
    session.store.release()
    session.store.release()
    session.scheduler.run()
    assert session.replies() == []
    assert session.server.connections == {}


def test_the_number_of_connections_is_bounded() -> None:
    first = Session(connections_max=2)
    second = Session(server=first.server)
    assert first.call("PING") == second.call("PING") == b"PONG"
    third = Session(server=first.server)
    [reply] = third.replies()
    assert str(reply) == "ERR max number of clients reached"
    assert third.transport.closed
    assert b"rejected_connections:1\r\n" in second.call("INFO", "stats")
    assert second.call("PING") == b"PONG"
    second.connection.connection_lost(None)
    assert Session(server=first.server).call("PING") == b"PONG"


def test_a_client_whose_commands_have_paused_its_input_keeps_its_connection_at_the_limit() -> None:
    client = Session(connections_max=1)
    client.store.mode = "held"
    client.send(*[f"GET {number}" for number in range(client.connection.pipeline.in_flight_max)])
    assert Session(server=client.server).transport.closed
    assert not client.transport.closed


def test_an_idle_client_is_disconnected_and_one_that_waits_for_a_reply_is_not() -> None:
    timeouts = Timeouts(idle_ms=60_000)
    session = Session(timeouts=timeouts)
    session.store.mode = "held"
    session.receive(command("GET", "k"))
    session.pass_time(61_000)
    assert not session.transport.closed
    session.store.release()
    session.scheduler.run()
    session.pass_time(1)
    assert session.transport.aborted


def test_a_busy_client_does_not_hit_the_idle_timeout() -> None:
    session = Session(timeouts=Timeouts(idle_ms=60_000))
    for _ in range(5):
        session.pass_time(40_000)
        assert session.call("PING") == b"PONG"
    assert not session.transport.closed


def test_a_client_that_sends_a_command_too_slowly_is_disconnected() -> None:
    session = Session()
    data = command("SET", "k", "v" * 100_000)
    for at in range(6):
        session.receive(data[at : at + 1])
        session.pass_time(limits.COMMAND_TIMEOUT_MS / 5)
    session.pass_time(1_000)
    assert session.transport.aborted


def test_a_large_value_over_a_slow_link_does_not_time_out() -> None:
    session = Session()
    data = command("SET", "k", "v" * 200_000)
    for at in range(0, len(data), limits.COMMAND_PROGRESS_BYTES_MIN):
        session.receive(data[at : at + limits.COMMAND_PROGRESS_BYTES_MIN])
        session.pass_time(limits.COMMAND_TIMEOUT_MS * 0.9)
    assert session.replies() == [b"OK"]
    assert not session.transport.closed


def test_the_command_timeout_restarts_with_each_command_of_a_pipeline() -> None:
    session = Session()
    session.receive(b"PING\r\nPI")
    for _ in range(6):
        session.pass_time(limits.COMMAND_TIMEOUT_MS * 0.6)
        session.receive(b"NG\r\nPI")
    assert not session.transport.closed
    assert session.replies() == [b"PONG"] * 7


def test_only_authentication_commands_are_accepted_before_login() -> None:
    session = Session(password="secret")
    for arguments in (["GET", "k"], ["PING"], ["CLUSTER", "SLOTS"], ["KV.PUT", "k", "v"], ["COMMAND"]):
        assert session.error(*arguments) == "NOAUTH Authentication required."
    assert session.store.requests == []
    assert session.error("NOSUCH").startswith("ERR unknown command")
    assert session.error("AUTH", "wrong").startswith("WRONGPASS")
    assert session.error("AUTH", "other", "secret").startswith("WRONGPASS")
    assert session.error("GET", "k").startswith("NOAUTH")
    assert session.call("AUTH", "secret") == b"OK"
    assert session.call("GET", "k") is None
    assert session.call("RESET") == b"RESET"
    assert session.error("GET", "k").startswith("NOAUTH")
    assert session.call("AUTH", "default", "secret") == b"OK"


def test_an_unauthenticated_client_gets_little_memory() -> None:
    session = Session(password="secret")
    assert session.transport.high == limits.UNAUTHENTICATED_BYTES_MAX
    session.receive(b"*2\r\n$4\r\nAUTH\r\n$%d\r\n" % limits.UNAUTHENTICATED_BYTES_MAX)
    assert "Protocol error: invalid bulk length" in str(session.replies()[0])
    assert session.transport.closed


def test_a_large_command_in_the_same_packet_as_a_successful_auth_is_accepted() -> None:
    session = Session(password="secret")
    big = b"v" * (2 * limits.UNAUTHENTICATED_BYTES_MAX)
    session.receive(command("AUTH", "secret") + command("SET", "k", big) + command("GET", "k"))
    assert session.replies() == [b"OK", b"OK", big]
    assert session.transport.high == limits.CLIENT_OUTPUT_BYTES_HIGH


def test_a_client_that_does_not_authenticate_is_closed() -> None:
    session = Session(password="secret")
    for _ in range(4):
        session.error("PING")
        session.pass_time(limits.AUTHENTICATION_TIMEOUT_MS / 4 + 1)
    assert session.transport.aborted


def test_a_failed_hello_changes_no_connection_setting() -> None:
    session = Session(password="secret")
    assert session.error("HELLO", 3).startswith("NOAUTH")
    assert session.error("HELLO", 3, "AUTH", "default", "wrong").startswith("WRONGPASS")
    assert session.error("HELLO", 4, "AUTH", "default", "secret").startswith("NOPROTO")
    assert "SETNAME" in session.error("HELLO", 3, "AUTH", "default", "secret", "SETNAME")
    assert session.error("GET", "k").startswith("NOAUTH")
    assert not session.connection.state.resp3
    greeting = session.call("HELLO", 3, "AUTH", "default", "secret", "SETNAME", "me")
    assert greeting[b"proto"] == 3
    assert greeting[b"mode"] == b"cluster"
    assert session.call("CLIENT", "GETNAME") == b"me"
    greeting = session.call("HELLO", 2)
    assert dict(zip(greeting[::2], greeting[1::2], strict=True))[b"proto"] == 2


def test_hello_does_not_change_the_protocol_of_pending_replies() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("GET", "a") + command("HELLO", 3) + command("GET", "b"))
    session.store.release()
    session.store.release()
    session.scheduler.run()
    body = b"".join(session.transport.written)
    assert body.startswith(b"$-1\r\n%7\r\n")
    assert body.endswith(b"_\r\n")


def test_a_browser_cannot_be_made_to_send_commands() -> None:
    for request in (
        b"POST / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\nSET k v\r\n",
        b"PUT / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\nSET k v\r\n",
    ):
        session = Session()
        session.receive(request)
        assert session.transport.closed
        assert session.store.requests == []


@pytest.mark.parametrize("method", [b"GET", b"PUT", b"POST"])
def test_an_http_request_gets_an_http_error(method: bytes) -> None:
    session = Session()
    session.receive(method + b" /v1/status HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
    head, _, body = b"".join(session.transport.written).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 400 ") and b"Content-Length: %d\r\n" % len(body) in head
    assert b"HTTP has its own port" in body


def test_error_replies_say_whether_the_request_was_applied() -> None:
    session = Session()
    session.store.fail_next = [
        Failure("caller", "w=5 is above n=3"),
        Failure("unavailable", "1 of 2 replicas answered", ["n2", "n3"]),
        Failure("overloaded", "too much in flight", retry_after_ms=250),
        Failure("unknown", "the write may be done\r\n+OK", ["n3"]),
    ]
    assert [session.error("KV.PUT", "k", "v", "TIMEOUT", 100) for _ in range(4)] == [
        "ERR w=5 is above n=3",
        "UNAVAILABLE 1 of 2 replicas answered (no answer from n2, n3)",
        "OVERLOADED retry-after-ms=250 too much in flight",
        "UNKNOWN the write may be done  +OK (no answer from n3)",
    ]


def test_the_length_of_an_error_reply_is_limited() -> None:
    session = Session()
    session.store.fail_next = [Failure("unavailable", "x" * 100_000)]
    assert len(session.raw("GET", "k")) <= limits.ERROR_REPLY_BYTES_MAX + 3


def test_closing_the_server_sends_the_pending_replies() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("GET", "k"))
    session.server.close()
    assert not session.transport.closed
    session.store.release()
    session.scheduler.run()
    assert session.replies() == [None]
    assert session.transport.closed
    late = Session(server=session.server)
    assert late.transport.closed


def test_closing_the_server_stops_its_timer() -> None:
    session = Session()
    session.server.close()
    assert all(timer.callback is None for timer in session.scheduler.later)


@pytest.mark.sources
def test_a_lost_connection_is_freed_without_the_garbage_collector() -> None:
    session = Session()
    connection = session.server.connect()
    connection.connection_made(session.transport)
    connection.data_received(command("SET", "k", "v") + command("GET", "k"))
    session.scheduler.run()
    connection.connection_lost(None)
    reference = weakref.ref(connection)
    del connection
    assert reference() is None
