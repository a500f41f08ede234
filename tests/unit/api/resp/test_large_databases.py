"""DBSIZE and FLUSHDB do not walk a large database key by key."""

from functools import partial
from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.data import flush, listing
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Client, Clients

LARGE_BUCKET_KEYS = 30
ALWAYS_WRITABLE = BucketProperties()


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "LIST_PAGE_KEYS_MAX", 10)
    monkeypatch.setattr(flush, "DROPPED_KEYS_MIN", 10)
    monkeypatch.setattr(flush, "COMMITTED_KEYS_MAX", 10)
    monkeypatch.setattr(listing, "LISTED_KEYS_MAX", 10)


def client_with_large_buckets(clients: Clients) -> Client:
    client = clients.client()
    names = [f"{bucket}:{number}" for bucket in ("carts", "stock", "redis-db-1") for number in range(LARGE_BUCKET_KEYS)]
    client.send(*[("SET", name, 1) for name in [*names, "small:a"]])
    assert set(client.replies(1_000)) == {b"OK"}
    return client


def call_and_wait(client: Client, *command: str) -> object:
    client.send(command)
    (reply,) = client.replies(3_000)
    return reply


@pytest.mark.extended
def test_flushdb_drops_only_the_large_buckets_of_its_database_that_its_user_may_write() -> None:
    clients = Clients(3, ALWAYS_WRITABLE, undo=False)
    admin, store = client_with_large_buckets(clients), clients.servers[1].store
    clients.servers[2].logins.renew({"shop": user(write=("carts", "sm*"), read=("stock",))})
    shop = clients.client(2)
    shop.call("AUTH", "shop", PASSWORD)
    assert call_and_wait(admin, "DBSIZE") == 2 * LARGE_BUCKET_KEYS + 1
    assert call_and_wait(shop, "FLUSHDB") == b"OK"
    assert call_and_wait(admin, "DBSIZE") == call_and_wait(shop, "DBSIZE") == LARGE_BUCKET_KEYS
    assert [store.admin.bucket_epoch(name) > 0 for name in (b"carts", b"small", b"stock")] == [True, False, False]
    assert call_and_wait(admin, "FLUSHDB") == b"OK" and call_and_wait(admin, "DBSIZE") == 0
    assert admin.together(("GET", "carts:1"), ("SELECT", 1)) == [None, b"OK"]
    assert call_and_wait(admin, "DBSIZE") == LARGE_BUCKET_KEYS


@pytest.mark.parametrize("defaults", [(), (ALWAYS_WRITABLE,)], ids=["conflicts=none", "always writable"])
def test_flushall_drops_all_buckets_in_one_step(defaults) -> None:
    clients = Clients(3, *defaults)
    client, store = client_with_large_buckets(clients), clients.servers[1].store
    version = store.ring().version
    assert call_and_wait(client, "FLUSHALL") == b"OK"
    assert store.ring().version == version + 1
    assert clients.client(3).call("EXISTS", "carts:1", "small:a", "redis-db-1:1") == 0


def count_keys(clients: Clients, bucket: bytes = b"*") -> int:
    sizes = clients.cluster.call(partial(clients.cluster.nodes[1].admin.cluster_sizes, among=[bucket]))
    return sizes.database(0).keys + sizes.database(1).keys


def test_dbsize_is_exact_even_if_some_replicas_have_missed_writes() -> None:
    clients = Clients(4, ALWAYS_WRITABLE)
    client, cluster = client_with_large_buckets(clients), clients.cluster
    client.together(("DEL", "carts:1", "carts:2"), ("PEXPIRE", "stock:1", 1), ("HSET", "small:b", "f", 1))
    cluster.world.run(128)
    assert (count_keys(clients), count_keys(clients, b"carts")) == (3 * LARGE_BUCKET_KEYS - 1, LARGE_BUCKET_KEYS - 2)
    assert call_and_wait(client, "KV.DROP", "stock") and call_and_wait(client, "SET", "stock:1", 1) == b"OK"
    assert (call_and_wait(client, "DBSIZE"), count_keys(clients)) == (LARGE_BUCKET_KEYS + 1, 2 * LARGE_BUCKET_KEYS + 1)
    cluster.kill(4)
    cluster.world.run(3_000)
    assert count_keys(clients) == 2 * LARGE_BUCKET_KEYS + 1
    cluster.nodes[3].bootstrap.begin()
    assert count_keys(clients) == 2 * LARGE_BUCKET_KEYS + 1


def test_dbsize_counts_conflicts_none_keys_that_a_replica_has_missed() -> None:
    clients = Clients(3)
    clients.cluster.kill(3)
    clients.cluster.world.run(3_000)
    client = client_with_large_buckets(clients)
    assert count_keys(clients) == 3 * LARGE_BUCKET_KEYS + 1
    clients.cluster.come_back(3)
    assert call_and_wait(client, "DBSIZE") == 2 * LARGE_BUCKET_KEYS + 1


def keyspace(client: Client) -> dict[str, list[int]]:
    lines = call_and_wait(client, "INFO", "keyspace").decode().split()[2:]
    return {line.split(":")[0]: [int(one.split("=")[1]) for one in line.split(",")] for line in lines}


@pytest.mark.extended
@pytest.mark.parametrize("defaults", [(), (ALWAYS_WRITABLE,)], ids=["conflicts=none", "always writable"])
def test_dbsize_and_info_use_only_counters_for_any_user_with_ttls_and_a_node_down(defaults, monkeypatch) -> None:
    clients = Clients(4, *defaults)
    admin = client_with_large_buckets(clients)
    admin.together(("EXPIRE", "carts:1", 1), ("EXPIRE", "carts:2", 1_000))
    clients.servers[1].logins.renew({"shop": user(write=("carts",), read=("sm*",))})
    shop = clients.client()
    shop.call("AUTH", "shop", PASSWORD)
    clients.cluster.kill(4)
    clients.cluster.world.run(3_000)
    monkeypatch.setattr(clients.cluster.nodes[1], "keys", None)
    monkeypatch.setattr(clients.cluster.nodes[1].admin, "bucket_sizes", None)
    assert (admin.call("DBSIZE"), shop.call("DBSIZE")) == (2 * LARGE_BUCKET_KEYS, LARGE_BUCKET_KEYS)
    ttl_ms = pytest.approx(1_000_000, rel=1 / 16)
    assert keyspace(admin) == {"db0": [2 * LARGE_BUCKET_KEYS, 1, ttl_ms], "db1": [LARGE_BUCKET_KEYS, 0, 0]}
    assert keyspace(shop) == {"db0": [LARGE_BUCKET_KEYS, 1, ttl_ms]}


def test_dbsize_is_estimated_only_while_all_replicas_recount(monkeypatch) -> None:
    monkeypatch.setattr(listing, "LISTED_MS_MAX", 0)
    clients = Clients(3, ALWAYS_WRITABLE)
    client = client_with_large_buckets(clients)
    for node in clients.cluster.nodes.values():
        assert client.call("DBSIZE") == 2 * LARGE_BUCKET_KEYS + 1
        counters = node.storage.sizes
        counters.on_invalid.clear()
        for partition in range(len(counters.partitions) // 2):
            counters.invalidate(partition)
    assert clients.cluster.call(clients.cluster.nodes[1].admin.cluster_sizes).is_estimate
    assert client.call("DBSIZE") == pytest.approx(2 * LARGE_BUCKET_KEYS, rel=0.3)


@pytest.mark.parametrize("right", ["carts", "ca*"])
def test_dbsize_is_exact_for_a_user_whose_bucket_shares_a_counter(right) -> None:
    clients = Clients(1, partitions=1)
    clients.client().together(*[("SET", f"other{number}:a", 1) for number in range(40)])
    client = client_with_large_buckets(clients)
    clients.servers[1].logins.renew({"shop": user(read=(right, "other1"))})
    client.call("AUTH", "shop", PASSWORD)
    assert client.call("DBSIZE") == keyspace(client)["db0"][0] == LARGE_BUCKET_KEYS + 1


def test_a_write_made_after_a_flush_on_the_other_side_of_a_partition_survives() -> None:
    clients = Clients(5, ALWAYS_WRITABLE)
    client, cluster = client_with_large_buckets(clients), clients.cluster
    for near in (1, 2, 3, 4):
        cluster.cut(near, 5)
    cluster.world.run(3_000)
    assert call_and_wait(client, "FLUSHALL") == b"OK"
    assert not isinstance(call_and_wait(clients.client(5), "KV.PUT", "carts:later", "v", "W", 1), str)
    cluster.heal()
    cluster.world.run(5_000)
    assert call_and_wait(client, "KEYS", "*") == [b"carts:later"]


@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL"])
def test_a_flush_spares_read_only_buckets_running_loads_and_rollback_data(command: str) -> None:
    clients = Clients(1)
    client, node = client_with_large_buckets(clients), clients.cluster.nodes[1]

    def step(name: Any, staged: int = 0) -> Any:
        return clients.cluster.call(partial(node.admin.epochs.take, b"carts", name, staged)).document

    step("swap", step("stage")["staged"])
    client.together(*[("SET", f"carts:{number}", 2) for number in range(2 * LARGE_BUCKET_KEYS // 3)])
    staged = step("stage")["staged"]
    call_and_wait(client, "KV.BUCKET", "stock", "read_only=true")
    assert call_and_wait(client, command) == b"OK" and call_and_wait(client, "DBSIZE") == LARGE_BUCKET_KEYS
    assert step("rollback")["staged"] == staged and call_and_wait(client, "GET", "carts:1") == b"1"


@pytest.mark.sample(2)
@pytest.mark.parametrize("command", ["MSET carts:1 2 stock:1 2", "DEL carts:1 stock:1", "RENAME stock:1 carts:new"])
def test_a_command_changes_nothing_if_one_of_its_target_buckets_is_read_only(command: str) -> None:
    client = client_with_large_buckets(Clients(3, ALWAYS_WRITABLE))
    call_and_wait(client, "KV.BUCKET", "stock", "read_only=true")
    assert str(call_and_wait(client, *command.split())).startswith("ERR")
    assert call_and_wait(client, "MGET", "carts:1", "stock:1", "carts:new") == [b"1", b"1", None]


def test_a_flush_waits_for_overload_to_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    clients = Clients(3, ALWAYS_WRITABLE, undo=False)
    client, node = clients.client(), clients.cluster.nodes[1]
    client.together(*[("SET", f"small:{number}", 1) for number in range(9)])  # Few enough to be deleted one by one.
    put, refusals = node.put, [Failure("overloaded", "too many requests in flight", [], 100)] * 25
    monkeypatch.setattr(
        node, "put", lambda request, reply, gave_up=None: reply(refusals.pop()) if refusals else put(request, reply)
    )
    assert call_and_wait(client, "FLUSHALL") == b"OK" and not refusals and call_and_wait(client, "DBSIZE") == 0


@pytest.mark.extended
@pytest.mark.parametrize("defaults", [(), (ALWAYS_WRITABLE,)], ids=["conflicts=none", "always writable"])
@pytest.mark.parametrize("rights", [("*",), ("ca*", "redis-*", "small")])
def test_a_flush_lists_only_a_few_pages_of_a_large_bucket(defaults, rights, monkeypatch):
    monkeypatch.setattr(listing, "LIST_PAGE_KEYS_MAX", 2)
    monkeypatch.setattr(flush, "LISTED_PAGES_MAX", 5)
    clients = Clients(3, *defaults)
    call_and_wait(clients.client(), "KV.BUCKET", "carts", "conflicts=lww")
    clients.cluster.world.run(20_000)
    admin, node, pages = client_with_large_buckets(clients), clients.cluster.nodes[2], []
    clients.servers[2].logins.renew({"shop": user(write=rights)})
    shop, keys = clients.client(2), node.keys
    shop.call("AUTH", "shop", PASSWORD)
    monkeypatch.setattr(
        node, "keys", lambda request, reply, gave_up=None: (pages.append(request), keys(request, reply))
    )
    assert call_and_wait(shop, "FLUSHDB") == b"OK" and 0 < len(pages) < LARGE_BUCKET_KEYS // 2
    assert call_and_wait(admin, "DBSIZE") == (0 if "*" in rights else LARGE_BUCKET_KEYS)
    assert call_and_wait(admin, "SELECT", "1") and call_and_wait(admin, "DBSIZE") == LARGE_BUCKET_KEYS
