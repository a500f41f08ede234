"""After a refused `MULTI`, its commands were executed, and `EXEC` reported failure.

A client sends a transaction as a whole, and reads the replies afterwards. So after a refusal that gives what follows
another meaning, nothing is executed until the client has ended that state.
"""

from __future__ import annotations

import pytest

from tests.unit.resp_session import Session, command


def pipelined(session: Session, *commands: tuple[str, ...]) -> list[str]:
    """Send all commands in one piece: their replies."""
    session.transport.written.clear()
    session.receive(b"".join(command(*one) for one in commands))
    return [reply.decode() if isinstance(reply, bytes) else str(reply) for reply in session.replies()]


def test_nothing_of_a_refused_transaction_is_executed() -> None:
    session = Session()
    session.call("SET", "k", "old")
    multi, *_, done = pipelined(session, ("MULTI", "now"), ("SET", "k", "new"), ("DEL", "k"), ("EXEC",))
    assert multi.startswith("ERR MULTI was refused: it takes no arguments")
    assert done.startswith("EXECABORT ")
    assert session.call("GET", "k") == b"old"


@pytest.mark.parametrize("end", ["DISCARD", "RESET"])
def test_the_client_can_end_it_in_another_way(end: str) -> None:
    session = Session()
    *_, ended, put = pipelined(session, ("multi", "x"), ("SET", "k", "v"), (end,), ("SET", "other", "v"))
    assert (ended, put) == ({"DISCARD": "OK", "RESET": "RESET"}[end], "OK")
    assert session.call("GET", "k") is None
    assert session.error("EXEC") == "ERR EXEC without MULTI", "there is nothing to end any more"


def test_what_was_meant_for_another_database_does_not_go_to_this_one() -> None:
    session = Session()
    replies = pipelined(session, ("SELECT", "16"), ("SET", "k", "v"), ("SELECT", "0"), ("GET", "k"))
    assert replies[0].startswith("ERR DB index is out of range")
    assert replies[1].startswith("ERR 'SET' was not executed")
    assert replies[2:] == ["OK", "None"]


def test_a_client_that_reads_no_replies_is_not_left_to_take_one_for_another() -> None:
    session = Session()
    replies = pipelined(session, ("CLIENT", "REPLY", "OFF"), ("SET", "k", "v"), ("CLIENT", "REPLY", "ON"))
    assert len(replies) == 1 and "the connection closes" in replies[0]
    assert session.transport.closed and not session.store.requests


def test_a_client_that_has_not_authenticated_still_can() -> None:
    session = Session(password="secret")
    replies = pipelined(session, ("MULTI",), ("AUTH", "secret"), ("GET", "k"))
    assert replies[1:] == ["OK", "None"]
