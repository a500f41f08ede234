"""DBSIZE and FLUSHDB do not walk a large database key by key."""

from __future__ import annotations

import pytest

from quorate.api.resp.commands import all_keys
from quorate.data import listing
from tests.unit.isolated_sessions import Client, Clients
from tests.unit.user_examples import PASSWORD, user

LARGE = 30


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "LIST_PAGE_KEYS_MAX", 10)
    monkeypatch.setattr(listing, "DROPPED_KEYS_MIN", 10)
    monkeypatch.setattr(all_keys, "COUNTED_KEYS_MAX", 10)


def filled(clients: Clients) -> Client:
    client = clients.client()
    names = [f"{bucket}:{number}" for bucket in ("carts", "stock", "redis-db-1") for number in range(LARGE)]
    client.send(*[("SET", name, 1) for name in [*names, "small:a"]])
    assert set(client.replies(1_000)) == {b"OK"}
    return client


def ask(client: Client, *command: str) -> object:
    client.send(command)
    (reply,) = client.replies(3_000)
    return reply


@pytest.mark.parametrize("level", [1, 2])
def test_a_flush_drops_only_large_buckets_of_its_user_and_database(level: int) -> None:
    clients = Clients(3, level=level)
    admin, store = filled(clients), clients.servers[1].store
    clients.servers[2].logins.renew({"shop": user(write=("carts", "sm*"), read=("stock",))})
    shop = clients.client(2)
    shop.call("AUTH", "shop", PASSWORD)
    assert ask(admin, "DBSIZE") == 2 * LARGE + 1
    assert ask(shop, "FLUSHDB") == b"OK"
    assert ask(admin, "DBSIZE") == ask(shop, "DBSIZE") == LARGE
    assert [store.bucket_generation(name) > 0 for name in (b"carts", b"small", b"stock")] == [level == 2, False, False]
    assert ask(admin, "FLUSHDB") == b"OK" and ask(admin, "DBSIZE") == 0
    assert admin.together(("SET", "carts:1", 2, "NX"), ("SELECT", 1)) == [b"OK", b"OK"]
    assert ask(admin, "DBSIZE") == LARGE


def test_flushall_drops_all_buckets_in_one_step() -> None:
    clients = Clients(3)
    client, store = filled(clients), clients.servers[1].store
    version = store.ring().version
    assert ask(client, "FLUSHALL") == b"OK"
    assert store.ring().version == version + 1
    assert clients.client(3).call("EXISTS", "carts:1", "small:a", "redis-db-1:1") == 0
