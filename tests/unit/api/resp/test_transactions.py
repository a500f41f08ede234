"""MULTI and EXEC give the same replies as in Redis."""

from typing import Any

import pytest

from quorate.base import limits
from quorate.base.admission.client_memory import ClientMemory
from quorate.base.failure import Failure
from quorate.metadata.users import User
from tests.support.protocols.fake_store import FakeClock
from tests.support.protocols.resp_session import Session, command
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import as_text


def sent_together(session: Session, *commands: tuple[Any, ...]) -> list[Any]:
    """Send all commands in one write, as redis-py does with a pipeline. Returns their replies, with errors as text."""
    session.transport.written.clear()
    session.receive(b"".join(command(*one) for one in commands))
    return [as_text(reply) for reply in session.replies()]


def test_exec_runs_the_queued_commands_and_returns_their_replies_as_an_array() -> None:
    session = Session()
    assert session.call("MULTI") == b"OK"
    assert session.call("SET", "k", "v") == b"QUEUED"
    assert session.call("get", "k") == b"QUEUED"
    assert session.call("MGET", "k", "k") == b"QUEUED"
    assert session.store.requests == []
    assert session.call("EXEC") == [b"OK", b"v", [b"v", b"v"]]
    assert session.call("GET", "k") == b"v"


def test_discard_drops_the_queued_commands() -> None:
    session = Session()
    assert sent_together(session, ("MULTI",), ("SET", "k", "v"), ("DISCARD",), ("GET", "k")) == [
        b"OK", b"QUEUED", b"OK", None,
    ]  # fmt: skip
    assert session.error("EXEC") == "ERR EXEC without MULTI"
    assert session.error("DISCARD") == "ERR DISCARD without MULTI"


def test_an_empty_transaction_returns_an_empty_array() -> None:
    assert sent_together(Session(), ("MULTI",), ("EXEC",), ("PING",)) == [b"OK", [], b"PONG"]


@pytest.mark.parametrize(
    ("refused", "message"),
    [
        (("GET",), "ERR wrong number of arguments for 'get' command"),
        (("NONSENSE", "k"), "ERR unknown command 'NONSENSE'"),
        (("SWAPDB", "f", 0), "ERR 'SWAPDB' is not supported"),
        (("SET", "k", b"x" * (limits.VALUE_BYTES_MAX_DEFAULT + 1)), "ERR a value has at most"),
    ],
)
def test_a_command_that_is_refused_while_queueing_aborts_the_transaction(
    refused: tuple[Any, ...], message: str
) -> None:
    session = Session()
    replies = sent_together(session, ("MULTI",), ("SET", "k", "v"), refused, ("SET", "l", "v"), ("EXEC",), ("GET", "k"))
    assert replies[2].startswith(message)
    assert replies[3:] == [b"QUEUED", "EXECABORT Transaction discarded because of previous errors.", None]


def test_a_failing_command_does_not_affect_the_others_in_its_transaction() -> None:
    session = Session()
    replies = sent_together(session, ("MULTI",), ("SET", "k", "v"), ("EXPIRE", "k", "soon"), ("GET", "k"), ("EXEC",))
    assert replies[4][0] == b"OK" and replies[4][2] == b"v"
    assert replies[4][1].startswith("ERR ")


def test_a_nested_multi_is_an_error_that_keeps_the_transaction_open() -> None:
    replies = sent_together(Session(), ("MULTI",), ("SET", "k", "v"), ("MULTI",), ("WATCH", "k"), ("EXEC",))
    assert replies[2:] == ["ERR MULTI calls can not be nested", "ERR WATCH inside MULTI is not allowed", [b"OK"]]


def test_unwatch_is_accepted_inside_and_outside_a_transaction() -> None:
    session = Session()
    assert session.call("UNWATCH") == b"OK"
    assert sent_together(session, ("MULTI",), ("UNWATCH",), ("EXEC",)) == [b"OK", b"QUEUED", [b"OK"]]


def test_commands_on_a_key_run_in_order_and_later_commands_wait_for_exec() -> None:
    session = Session()
    session.store.mode = "held"
    queued = (("MULTI",), ("SET", "k", "1"), ("DEL", "k"), ("SET", "k", "2"), ("GET", "k"), ("EXEC",))
    assert sent_together(session, *queued, ("SET", "k", "3"), ("GET", "k"))[-1] == b"QUEUED"
    found = b""
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    found = b"".join(session.transport.written)
    assert found.endswith(b"+OK\r\n:1\r\n+OK\r\n$1\r\n2\r\n+OK\r\n$1\r\n3\r\n")


def test_a_long_transaction_has_no_more_requests_in_flight_than_an_mset() -> None:
    session = Session()
    session.store.mode = "held"
    count = 5 * limits.PIPELINE_REQUESTS_MAX
    session.receive(b"".join([command("MULTI"), *(command("SET", f"k{i}", i) for i in range(count)), command("EXEC")]))
    session.receive(command("PING"))
    most = 0
    while session.store.held:
        most = max(most, len(session.store.held))
        session.store.release()
        session.scheduler.run()
    assert most == limits.FAN_OUT_REQUESTS_MAX
    assert session.replies()[-2:] == [[b"OK"] * count, b"PONG"]


def test_a_half_close_after_exec_does_not_cut_the_transaction_short() -> None:
    session = Session()
    session.store.mode = "held"
    count = 2 * limits.PIPELINE_REQUESTS_MAX
    session.receive(b"".join([command("MULTI"), *(command("SET", f"k{i}", i) for i in range(count)), command("EXEC")]))
    session.connection.eof_received()
    while session.store.held:
        assert not session.transport.closed
        session.store.release()
        session.scheduler.run()
    assert session.replies()[-1] == [b"OK"] * count
    assert session.transport.closed and not session.transport.aborted


@pytest.mark.sources
def test_the_size_of_a_queued_transaction_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TRANSACTION_COMMANDS_MAX", 3)
    session = Session()
    puts = [("SET", f"k{i}", "v") for i in range(4)]
    assert sent_together(session, ("MULTI",), *puts[:3], ("EXEC",))[-1] == [b"OK"] * 3
    *_, refused, done = sent_together(session, ("MULTI",), *puts, ("EXEC",))
    assert refused.startswith("ERR a transaction has at most 3 commands and 64 MiB")
    assert done.startswith("EXECABORT")


def test_a_queued_transaction_counts_towards_client_memory_and_can_be_evicted() -> None:
    memory = ClientMemory(FakeClock(), bytes_max=1 << 20)
    session = Session(memory=memory)
    session.receive(command("MULTI") + command("SET", "k", b"v" * (600 << 10)))
    assert 600 << 10 < memory.held_bytes < 601 << 10
    assert session.raw("SET", "l", b"v" * (600 << 10)) == b"+QUEUED\r\n"
    assert memory.held_bytes == 0
    assert session.error("EXEC").startswith("EXECABORT Transaction discarded because other clients are using")
    assert session.call("GET", "k") is None


def test_the_unexecuted_commands_of_a_transaction_count_towards_client_memory() -> None:
    session = Session()
    session.store.mode = "held"
    value = b"v" * 1_000
    count = 2 * limits.PIPELINE_REQUESTS_MAX
    session.receive(b"".join([command("MULTI"), *(command("SET", f"k{i}", value) for i in range(count))]))
    session.receive(command("EXEC"))
    assert session.server.memory.held_bytes > limits.PIPELINE_REQUESTS_MAX * len(value)
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    session.pass_time(1_000)
    assert session.server.memory.held_bytes == 0


def test_each_command_needs_its_right_when_it_is_queued() -> None:
    session = Session(password="sesame")
    session.server.logins.renew({"shop": user(write=("carts",))})
    session.call("AUTH", "shop", PASSWORD)
    replies = sent_together(session, ("MULTI",), ("SET", "carts:a", 1), ("GET", "payroll:x"), ("EXEC",))
    assert replies[2].startswith("NOPERM user 'shop' may not read bucket 'payroll'")
    assert replies[3].startswith("EXECABORT") and session.store.requests == []
    assert sent_together(session, ("MULTI",), ("KV.STATUS",), ("EXEC",))[1].startswith("NOPERM")
    assert sent_together(session, ("MULTI",), ("SET", "carts:a", 1), ("EXEC",))[2] == [b"OK"]


def test_each_command_needs_its_right_again_when_it_runs() -> None:
    """If a right is revoked between queueing and EXEC, only the commands that need it fail."""
    session = Session(password="sesame")
    session.server.logins.renew({"shop": user(write=("carts",))})
    session.call("AUTH", "shop", PASSWORD)
    sent_together(session, ("MULTI",), ("SET", "carts:a", 1))
    known = session.server.logins.users["shop"]
    session.server.logins.renew({"shop": User(write=["logs"], passwords=known.passwords)})
    assert session.call("SET", "logs:a", 1) == b"QUEUED"
    refused, done = as_text(session.call("EXEC"))
    assert refused.startswith("NOPERM") and done == b"OK"


def test_the_commands_of_a_transaction_wait_for_an_overloaded_node() -> None:
    session = Session()
    session.store.fail_next = [Failure("overloaded", "too many requests", [], 20)]
    sent_together(session, ("MULTI",), ("SET", "k", "v"), ("EXEC",))
    session.transport.written.clear()
    session.pass_time(20)
    assert session.replies() == [b"OK"]


def test_reset_and_quit_end_the_transaction_immediately() -> None:
    session = Session()
    assert sent_together(session, ("MULTI",), ("SET", "k", "v"), ("RESET",), ("GET", "k"))[2:] == [b"RESET", None]
    assert sent_together(session, ("MULTI",), ("SET", "k", "v"), ("QUIT",))[2:] == [b"OK"]
    assert session.transport.closed and len(session.store.requests) == 1
