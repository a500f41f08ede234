"""APPEND, SETRANGE, COPY and RENAME: they read and then write, and other clients may write in between.

`tests/oracle` compares their replies with those of Redis."""

from typing import Any

import pytest

from tests.support.protocols.resp_session import Session

DAY_MS = 86_400_000


@pytest.mark.parametrize("arguments", [("APPEND", "k", "!"), ("SETRANGE", "k", 0, "!"), ("COPY", "k", "new")])
def test_string_edits_keep_the_ttl_and_content_type(arguments: tuple[Any, ...]) -> None:
    session = Session()
    session.call("KV.PUT", "k", "v", "TYPE", "text/plain", "TTL", 86_400)
    session.clock.wall += 1000
    session.call(*arguments)
    changed = "new" if arguments[0] == "COPY" else "k"
    assert session.call("PTTL", changed) == DAY_MS - 1000
    assert session.call("KV.GET", changed)[1][0][1] == b"text/plain"


def test_an_oversized_string_is_refused_before_it_is_allocated() -> None:
    session = Session(value_bytes_max=10)
    session.call("SET", "k", "123456")
    assert "a value has at most 10 bytes" in session.error("SETRANGE", "k", 1 << 60, "x")
    assert "a value has at most 10 bytes" in session.error("APPEND", "k", "12345")
    assert session.call("APPEND", "k", "1234") == 10
