"""APPEND, SETRANGE, COPY and RENAME: they read and then write, and other clients may write in between.

`tests/oracle` compares their replies with those of Redis."""

from __future__ import annotations

from typing import Any

import pytest

from quorate.core.store import Failure
from tests.unit.resp_session import Session, command

DAY_MS = 86_400_000


def values_of(session: Session, name: str) -> list[bytes]:
    return [sibling[0] for sibling in session.call("KV.GET", name)[1]]


def between_read_and_write(session: Session, *arguments: Any) -> None:
    """Run a command, and let another client write `k` and `new` after it has read."""
    session.store.mode = "held"
    session.receive(command(*arguments))
    session.store.release()
    session.store.mode = "at once"
    other = Session(server=session.server)
    other.call("SET", "k", "other")
    other.call("SET", "new", "other")
    while session.store.held:
        session.store.release()
        session.scheduler.run()


@pytest.mark.parametrize("arguments", [("APPEND", "k", "!"), ("SETRANGE", "k", 3, "!")])
def test_a_value_that_the_change_has_not_read_stays_beside_it(arguments: tuple[Any, ...]) -> None:
    session = Session()
    session.call("SET", "k", "old")
    between_read_and_write(session, *arguments)
    assert sorted(values_of(session, "k")) == [b"old!", b"other"]


@pytest.mark.parametrize("arguments", [("APPEND", "k", "!"), ("SETRANGE", "k", 0, "!"), ("COPY", "k", "new")])
def test_lifetime_and_content_type_are_kept(arguments: tuple[Any, ...]) -> None:
    session = Session()
    session.call("KV.PUT", "k", "v", "TYPE", "text/plain", "TTL", 86_400)
    session.clock.wall += 1000
    session.call(*arguments)
    changed = "new" if arguments[0] == "COPY" else "k"
    assert session.call("PTTL", changed) == DAY_MS - 1000
    assert session.call("KV.GET", changed)[1][0][1] == b"text/plain"


def test_what_is_too_large_is_refused_before_it_is_made() -> None:
    session = Session(value_bytes_max=10)
    session.call("SET", "k", "123456")
    assert "a value has at most 10 bytes" in session.error("SETRANGE", "k", 1 << 60, "x")
    assert "a value has at most 10 bytes" in session.error("APPEND", "k", "12345")
    assert session.call("APPEND", "k", "1234") == 10


def test_rename_does_not_delete_what_it_has_not_read() -> None:
    session = Session()
    session.call("SET", "k", "old")
    between_read_and_write(session, "RENAME", "k", "new")
    assert session.call("GET", "new") == b"old"
    assert session.call("GET", "k") == b"other"


def test_copy_does_not_replace_a_value_that_came_meanwhile() -> None:
    session = Session()
    session.call("SET", "k", "old")
    session.store.mode = "held"
    session.transport.written.clear()
    session.receive(command("COPY", "k", "new"))
    session.store.release()
    session.store.release()
    session.store.mode = "at once"
    Session(server=session.server).call("SET", "new", "other")
    session.store.release()
    session.scheduler.run()
    assert session.replies() == [1]
    assert sorted(values_of(session, "new")) == [b"old", b"other"]


def test_a_rename_that_fails_halfway_says_that_both_keys_may_exist() -> None:
    session = Session()
    session.call("SET", "k", "v")
    session.store.mode = "held"
    session.transport.written.clear()
    session.receive(command("RENAME", "k", "new"))
    session.store.release()
    session.store.fail_next = [Failure("unavailable", "no quorum", ["n2"])]
    session.store.release()
    session.store.release()
    session.scheduler.run()
    [error] = session.replies()
    assert str(error).startswith("UNKNOWN the value was copied")
    session.store.mode = "at once"
    assert session.call("RENAME", "k", "new") == b"OK"
    assert session.call("MGET", "k", "new") == [None, b"v"]
