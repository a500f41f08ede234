"""Scans behind a load balancer, for cluster clients, and for users with few buckets."""

from __future__ import annotations

from itertools import cycle
from typing import Any

import pytest

from quorate.api.resp.scan_cursors import CURSOR_CHANNEL, ScanCursors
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


def test_a_cluster_client_that_scans_every_node_gets_each_key_once(clients: Clients) -> None:
    everyone = [clients.client(node) for node in (1, 2, 3)]
    for client in everyone:
        client.call("CLIENT", "SETNAME", "shop@slots")
    parts = [scan_through_clients([client], "SCAN") for client in everyone]
    assert sorted(name for part in parts for name in part) == KEY_NAMES


def test_a_user_limited_to_some_buckets_gets_full_scan_pages(clients: Clients) -> None:
    clients.servers[1].logins.renew({"shop": user(read=("carts", "empty", "stock"))})
    client = clients.client()
    client.call("AUTH", "shop", PASSWORD)
    assert scan_through_clients([client], "SCAN") == [name for name in KEY_NAMES if b":" in name]
    assert len(client.call("SCAN", 0, "COUNT", 15)[1]) == 15
    assert len(client.call("SCAN", 0, "MATCH", "st*", "COUNT", 12)[1]) == 12
