"""Hash fields expire individually, in small and large hashes, and keep their TTLs when the hash is copied."""

import json
from random import Random

import pytest

from quorate.dynamo.versions.record import decode_record
from quorate.values.pages.layout import paged_in
from tests.support.scenarios.isolated_sessions import Client, Clients

EACH_HASH_SIZE = pytest.mark.parametrize("size", [4, 60, 300], ids=["small", "edited in place", "paged"])


def fill_hash(client: Client, count: int, *options: object, prefix: str = "f", key: str = "b:k") -> None:
    pairs = [part for number in range(count) for part in (f"{prefix}{number}", number)]
    client.send(("HSETEX", key, *options, "FIELDS", count, *pairs))
    assert client.replies(500) == [1]


def read_fields_with_expiry(client: Client, key: str) -> dict[bytes, tuple[bytes, int]]:
    words = client.call("HGETALL", key)
    times = client.call("HPEXPIRETIME", key, "FIELDS", len(words) // 2, *words[::2]) if words else []
    return dict(zip(words[::2], zip(words[1::2], times, strict=True), strict=True))


@EACH_HASH_SIZE
def test_an_expired_field_is_absent_for_every_command(size):
    clients = Clients()
    client = clients.client()
    fill_hash(client, size, prefix="stays")
    for command, reply in [
        (("HGET", "f1"), None),
        (("HLEN",), size),
        (("HDEL", "f1"), 0),
        (("HPERSIST", "FIELDS", 1, "f1"), [-2]),
        (("HINCRBY", "f1", 5), 5),
        (("HSETNX", "f2", "new"), 1),
        (("HSET", "f3", "new"), 1),
    ]:
        for in_script in (False, True):
            fill_hash(client, size, "PX", 1_000)
            clients.cluster.world.run(1_000)
            script = ("EVAL", "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))", 1, "b:k", *command)
            assert client.call(*(script if in_script else (command[0], "b:k", *command[1:]))) == reply, command


@EACH_HASH_SIZE
def test_a_hash_is_deleted_when_its_last_field_expires(size):
    clients = Clients()
    client = clients.client()
    fill_hash(client, size, "PX", 1_000)
    assert client.call("HEXPIRE", "b:k", 5, "FIELDS", 1, "f0") == [1]
    clients.cluster.world.run(1_000)
    assert client.call("KEYS", "*") == [b"b:k"]
    clients.cluster.world.run(4_000)
    assert client.together(("KEYS", "*"), ("DBSIZE",), ("EXISTS", "b:k"), ("LPUSH", "b:k", "x")) == [[], 0, 0, 1]


@pytest.mark.parametrize("size", [4, 60, 300, pytest.param(1_500, marks=pytest.mark.extended)])
def test_copying_a_hash_keeps_its_field_ttls(size):
    client = Clients().client()
    fill_hash(client, size, "EX", 100)
    fill_hash(client, 2, prefix="stays")
    assert client.call("HINCRBY", "b:k", "f1", 2) == 3
    wanted = read_fields_with_expiry(client, "b:k")
    assert wanted[b"f1"][1] == wanted[b"f0"][1] > 0 > wanted[b"stays0"][1]
    client.call("RESTORE", "b:restored", 0, client.call("DUMP", "b:k"))
    client.together(
        ("COPY", "b:k", "b:copied"), ("MULTI",), ("COPY", "b:k", "b:x"), ("RENAME", "b:x", "b:y"), ("EXEC",)
    )
    client.replies(1_000)
    value, content_type, *_ = client.call("KV.GETPART", "b:k")
    assert json.loads(value)["f1"] == {"value": "3", "expires_at_ms": wanted[b"f1"][1]}
    client.call("KV.PUT", "b:imported", value, "TYPE", content_type)
    for key in ("b:restored", "b:copied", "b:y", "b:imported"):
        assert read_fields_with_expiry(client, key) == wanted, key
        client.call("HPEXPIRE", key, 1, "FIELDS", 1, "f2")
        assert client.call("HLEN", key) == size + 1


def test_reads_and_writes_free_the_space_of_expired_fields():
    clients = Clients()
    client = clients.client()

    def stored() -> int:
        clients.cluster.world.run(500)
        return paged_in(decode_record(clients.cluster.bodies(b"k")[0]).elements[-1]).count

    fill_hash(client, 200, prefix="stays")
    fill_hash(client, 700, "PX", 2_000)
    clients.cluster.world.run(2_000)
    client.call("HSET", "b:k", "stays0", "again")
    assert stored() == 898
    assert client.call("HGET", "b:k", "stays0") == b"again"
    assert 200 < stored() < 898, "a read of one field does not wait for all removals"
    assert (client.call("HLEN", "b:k"), stored()) == (200, 200)


def test_a_read_only_bucket_hides_expired_fields():
    clients = Clients()
    client = clients.client()
    fill_hash(client, 200, prefix="stays")
    fill_hash(client, 200, "PX", 2_000)
    client.call("KV.BUCKET", "b", "read_only=true")
    clients.cluster.world.run(2_000)
    assert client.call("HSET", "b:k", "f", "v").startswith("ERR")
    assert (client.call("HLEN", "b:k"), len(client.call("HKEYS", "b:k"))) == (200, 200)
    assert client.call("HGET", "b:k", "f1") is None


def test_an_index_drops_an_expired_hash_field():
    clients = Clients()
    client = clients.client()
    client.call("KV.INDEX", "CREATE", "b", "by-f0", "f0", "text")
    fill_hash(client, 1, prefix="stays")
    fill_hash(client, 1, "EX", 10)
    clients.cluster.world.run(3_000)
    assert b"'k'" in repr(client.call("KV.QUERY", "b", "by-f0", "EQ", 0)).encode()
    clients.cluster.world.run(10_000)
    assert b"'k'" not in repr(client.call("KV.QUERY", "b", "by-f0", "EQ", 0)).encode()


@pytest.mark.parametrize("size", [4, 1_100])
def test_always_writable_buckets_refuse_field_ttls(size):
    client = Clients().client()
    client.call("KV.BUCKET", "plain", "conflicts=siblings", "r=1", "w=1")
    fill_hash(client, size, "EX", 100)
    client.call("HSET", "plain:k", "f", "v")
    for command in [
        ("HEXPIRE", "plain:k", 1, "FIELDS", 1, "f"),
        ("COPY", "b:k", "plain:k", "REPLACE"),
        ("RENAME", "b:k", "plain:k"),
        ("RESTORE", "plain:k", 0, client.call("DUMP", "b:k"), "REPLACE"),
    ]:
        assert "conflicts=none" in client.call(*command)
    assert (client.call("HLEN", "b:k"), read_fields_with_expiry(client, "plain:k")) == (size, {b"f": (b"v", -1)})


@pytest.mark.extended
@pytest.mark.parametrize("conflicts", ["none", "siblings"])
def test_random_writes_on_four_nodes_agree_with_a_model(conflicts):
    """With `siblings`, the bucket is converted halfway, and the stored TTLs must stay in force."""
    clients, random, model = Clients(4), Random(1), {}
    world, nodes = clients.cluster.world, [clients.client(node) for node in (1, 2, 3, 4)]
    for step in range(120):
        if step == 60:
            nodes[0].call("KV.BUCKET", "b", f"conflicts={conflicts}")
            world.run(20_000)
        world.run(1_000 - clients.cluster.ports[1].wall_ms() % 1_000)
        client, now_ms = random.choice(nodes), clients.cluster.ports[1].wall_ms()
        model = {name: one for name, one in model.items() if not 0 < one[1] <= now_ms}
        names = [b"f%d" % number for number in random.sample(range(400), random.choice([1, 5, 270]))]
        action, expiry_ms = random.choice(["set", "del", "ttl", "ttl"]), now_ms + 1_000 * random.choice([1, 3, 50])
        pairs = [part for name in names for part in (name, step)]
        if action == "del":
            assert client.call("HDEL", "b:k", *names) == len([model.pop(name) for name in names if name in model])
        elif action == "set" or (step >= 60 and conflicts != "none"):
            assert client.call("HSET", "b:k", *pairs) == len(set(names) - set(model))
            model.update(dict.fromkeys(names, (b"%d" % step, -1)))
        else:
            assert client.call("HSETEX", "b:k", "PXAT", expiry_ms, "FIELDS", len(names), *pairs) == 1
            model.update(dict.fromkeys(names, (b"%d" % step, expiry_ms)))
        if step % 3 == 0:
            assert read_fields_with_expiry(random.choice(nodes), "b:k") == model, step
