"""Scans behind a load balancer, for cluster clients, and for users with few buckets."""

import re
from itertools import cycle
from typing import Any

import pytest

from quorate.api.resp.scan_cursors import CURSOR_CHANNEL, ScanCursors
from quorate.data import listing
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient, session_of
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Client, Clients

KEY_NAMES = sorted(b"%b%d" % (bucket, number) for bucket in (b"", b"carts:", b"stock:") for number in range(12))


def scan_through_clients(clients: list[Client], *command: Any) -> list[bytes]:
    """Run a scan, sending the request for each page through the next client in turn."""
    cursor, found = b"0", []
    for client in cycle(clients):
        cursor, page = client.call(*command, cursor, "COUNT", 5)
        found += page
        if cursor == b"0":
            break
    return sorted(found)


@pytest.fixture
def clients() -> Clients:
    clients = Clients(3)
    assert clients.client().call("MSET", *[part for name in KEY_NAMES for part in (name, 1)]) == b"OK"
    return clients


def test_each_scan_page_can_come_from_a_different_node(clients: Clients) -> None:
    everyone = [clients.client(node) for node in (1, 2, 3)]
    assert scan_through_clients(everyone, "SCAN") == KEY_NAMES
    members = sorted(b"%d" % number for number in range(400))
    everyone[0].call("SADD", "set", *members)
    assert scan_through_clients(everyone, "SSCAN", "set") == members


def test_a_node_that_does_not_know_a_cursor_fetches_it_from_its_peers(clients: Clients) -> None:
    cursor, _ = clients.client(1).call("SCAN", 0, "COUNT", 5)
    expected = clients.client(1).call("SCAN", cursor, "COUNT", 100)
    clients.servers[2].scan_cursors = ScanCursors(clients.servers[2].store, 10)
    client = clients.client(2)
    assert client.call("SCAN", cursor, "COUNT", 100) == expected
    client.send(("SCAN", int(cursor) ^ 1))
    assert client.replies(2_000)[0].startswith("ERR invalid cursor")
    assert client.call("SPUBLISH", CURSOR_CHANNEL, "forged").startswith("ERR")


def cluster_client(names: list[bytes], database: int = 0, as_redis: bool = False) -> list[Any]:
    """Store these keys. Returns a connection to each node, of a client that lists only that node's slots."""
    cluster = SmallCluster(as_redis=as_redis)
    cluster.world.run(3_000)
    everyone = [session_of(cluster, node) for node in cluster.nodes]
    for client in everyone:
        client.pipeline("CLIENT SETNAME shop@slots", ("SELECT", database))
    everyone[0].pipeline(*[("SET", name, 1) for name in names])
    cluster.world.run(100)
    return everyone


@pytest.mark.parametrize("as_redis", [False, True])
@pytest.mark.parametrize("database", [0, 2])
def test_a_cluster_client_that_asks_every_node_gets_each_key_once(database: int, as_redis: bool) -> None:
    names = [b"k%d" % number for number in range(12)] if database else KEY_NAMES
    everyone = cluster_client(names, database, as_redis)
    parts = [scan_through_clients([client], "SCAN") for client in everyone]
    assert sorted(name for part in parts for name in part) == sorted(names)
    for client, part in zip(everyone, parts, strict=True):
        assert sorted(client.call("KEYS", "*")) == part
        assert client.call("DBSIZE") == len(part)
        assert {client.call("RANDOMKEY") for _ in range(10)} <= set(part or [None])


def test_a_node_whose_slots_hold_no_key_has_no_random_key() -> None:
    everyone = cluster_client([b"only"])
    assert sorted(client.call("RANDOMKEY") or b"" for client in everyone) == [b"", b"", b"only"]


def test_a_cluster_clients_counts_from_counters_add_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "LISTED_KEYS_MAX", 10)
    everyone = cluster_client(KEY_NAMES)
    everyone[0].pipeline(*[("EXPIRE", name, 900) for name in KEY_NAMES[:7]])
    assert sum(client.call("DBSIZE") for client in everyone) == len(KEY_NAMES)
    lines = [re.findall(rb"keys=(\d+),expires=(\d+)", client.call("INFO", "keyspace"))[0] for client in everyone]
    assert [sum(map(int, column)) for column in zip(*lines, strict=True)] == [len(KEY_NAMES), 7]


@pytest.mark.parametrize(
    "command", [("KEYS", "*"), ("DBSIZE",), ("EVAL", "return redis.call('DBSIZE')", 1, "b:key")], ids=repr
)
def test_a_plain_client_shares_no_listing_with_a_cluster_client(command: tuple[Any, ...]) -> None:
    first = cluster_client(KEY_NAMES)[0]
    waiting = [first, *[ClusterClient(first.cluster, first.connection.server) for _ in range(2)]]
    waiting[1].call("CLIENT", "SETNAME", "shop@slots")
    expected = [client.call(*command) for client in waiting]
    assert expected[0] != expected[-1]
    for client in waiting:
        client.send(command)
    assert [client.reply() for client in waiting] == expected


def test_a_user_limited_to_some_buckets_gets_full_scan_pages(clients: Clients) -> None:
    clients.servers[1].logins.renew({"shop": user(read=("carts", "empty", "stock"))})
    client = clients.client()
    client.call("AUTH", "shop", PASSWORD)
    assert scan_through_clients([client], "SCAN") == [name for name in KEY_NAMES if b":" in name]
    assert len(client.call("SCAN", 0, "COUNT", 15)[1]) == 15
    assert len(client.call("SCAN", 0, "MATCH", "st*", "COUNT", 12)[1]) == 12
