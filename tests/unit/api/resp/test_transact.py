"""The KV.TRANSACT command: conflicts, invalid clauses and rights."""

import pytest

from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.resp_session import Session
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER


def new_session(**options: object) -> Session:
    session = Session(**options)
    session.store.without_conflicts(b"carts", b"catalog", b"payroll")
    return session


def test_a_conflict_writes_nothing_and_returns_the_current_values() -> None:
    session = new_session()
    old = session.call("KV.PUT", "carts:a", "1")
    new = session.call("KV.PUT", "carts:a", "2")
    writes = ("PUT", "carts:b", "x", "text/plain", 60, "del", "carts:a")
    assert session.call("KV.TRANSACT", "IF", "carts:a", old, *writes) == [session.call("KV.GET", "carts:a")]
    assert session.call("EXISTS", "carts:b") == 0
    assert session.raw("KV.TRANSACT", "IF", "carts:a", new, *writes) == b"+OK\r\n"
    assert (session.call("MGET", "carts:a", "carts:b"), session.call("TTL", "carts:b")) == ([None, b"x"], 60)


def test_only_one_of_two_transactions_with_write_skew_commits() -> None:
    cluster = TransactionCluster()
    clients = [cluster.client(1), cluster.client(2)]
    conditions = [word for key in ("b:x", "c:y") for word in ("IF", key, clients[0].call("KV.PUT", key, "1"))]
    for client, key in zip(clients, ("b:x", "c:y"), strict=True):
        client.send(("KV.TRANSACT", *conditions, "DEL", key))
    refused = [reply for client in clients if (reply := client.reply()) != b"OK"]
    assert refused == [[clients[0].call("KV.GET", key) for key in ("b:x", "c:y")]]


@pytest.mark.parametrize(
    "clause",
    [
        *[("IF", "carts:a"), ("GET", "carts:a"), ("PUT", "carts:a", "", "", -2), ("DEL",), ("DEL", "always:k")],
        *[("RPUSH", "carts:q", *rest) for rest in [(), (0,), (-3, "a"), (2, "a"), ("many", "a")]],
        *[("LPUSH", "always:q", 1, "a"), ("XADD", "carts:s", 1, "*"), ("XADD", "carts:s", 3, "0-0", "f", "v")],
    ],
)
def test_a_transaction_with_an_invalid_clause_writes_nothing(clause: tuple[str | int, ...]) -> None:
    session = new_session()
    assert session.error("KV.TRANSACT", "PUT", "carts:b", "x", "", -1, *clause).startswith("ERR")
    assert session.call("EXISTS", "carts:b") == 0


@pytest.mark.parametrize(
    ("clause", "allowed"),
    [
        (("IF", "catalog:k", ""), True),
        (("IF", "payroll:k", ""), False),
        (("DEL", "catalog:k"), False),
        (("RPUSH", "carts:q", 2, "DEL", "catalog:k"), True),
        (("RPUSH", "carts:q", 1, "a", "RPUSH", "catalog:q", 1, "a"), False),
    ],
)
def test_conditions_need_the_right_to_read_and_writes_the_right_to_write(clause: tuple[str], allowed: bool) -> None:
    session = new_session(password="sesame")
    session.server.logins.renew({"shop": SHOP_USER})
    session.call("AUTH", "shop", PASSWORD)
    reply = session.raw("KV.TRANSACT", "PUT", "carts:b", "x", "", -1, *clause)
    assert reply.startswith(b"+OK" if allowed else b"-NOPERM")
    assert session.call("EXISTS", "carts:b") == allowed
