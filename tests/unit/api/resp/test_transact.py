"""KV.TRANSACT."""

from __future__ import annotations

import pytest

from tests.unit.resp_session import Session
from tests.unit.user_examples import PASSWORD, SHOP


def a_session(**options: object) -> Session:
    session = Session(**options)
    for bucket in (b"carts", b"catalog", b"payroll"):
        session.store.set_bucket(bucket, {"conflicts": "none"}, lambda _: None)
    return session


def test_a_conflict_writes_nothing_and_returns_what_the_keys_hold() -> None:
    session = a_session()
    old = session.call("KV.PUT", "carts:a", "1")
    new = session.call("KV.PUT", "carts:a", "2")
    writes = ("PUT", "carts:b", "x", "text/plain", 60, "del", "carts:a")
    assert session.call("KV.TRANSACT", "IF", "carts:a", old, *writes) == [session.call("KV.GET", "carts:a")]
    assert session.call("EXISTS", "carts:b") == 0
    assert session.raw("KV.TRANSACT", "IF", "carts:a", new, *writes) == b"+OK\r\n"
    assert (session.call("MGET", "carts:a", "carts:b"), session.call("TTL", "carts:b")) == ([None, b"x"], 60)


@pytest.mark.parametrize(
    "clause", [("IF", "carts:a"), ("GET", "carts:a"), ("PUT", "carts:a", "", "", -2), ("DEL",), ("DEL", "always:k")]
)
def test_a_bad_clause_writes_nothing(clause: tuple[str | int, ...]) -> None:
    session = a_session()
    assert session.error("KV.TRANSACT", "PUT", "carts:b", "x", "", -1, *clause).startswith("ERR")
    assert session.call("EXISTS", "carts:b") == 0


@pytest.mark.parametrize(
    ("clause", "allowed"),
    [(("IF", "catalog:k", ""), True), (("IF", "payroll:k", ""), False), (("DEL", "catalog:k"), False)],
)
def test_conditions_need_the_right_to_read_and_writes_the_right_to_write(clause: tuple[str], allowed: bool) -> None:
    session = a_session(password="sesame")
    session.server.logins.renew({"shop": SHOP})
    session.call("AUTH", "shop", PASSWORD)
    reply = session.raw("KV.TRANSACT", "PUT", "carts:b", "x", "", -1, *clause)
    assert reply.startswith(b"+OK" if allowed else b"-NOPERM")
    assert session.call("EXISTS", "carts:b") == allowed
