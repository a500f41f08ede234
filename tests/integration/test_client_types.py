"""Each method of the Python client does what it says on each stored type, or raises `WrongType` and changes nothing."""

import asyncio
import json
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import redis

import quorate
import quorate.aio
from tests.support.processes.http_requests import send_http_request
from tests.support.processes.patience import PATIENT_TIMEOUT_MS

pytestmark = [pytest.mark.integration, pytest.mark.extended]

STORED = {
    "text": ("SET v", b"v"),
    "counter": ("INCRBY 1", 1),
    "map": ("HSET m 1", {"m": "1"}),
    "set": ("SADD m", ["m"]),
    "sorted_set": ("ZADD 1 m", None),
    "list": ("RPUSH m", ["m"]),
    "stream": ("XADD 1-1 m 1", None),
    "hyperloglog": ("PFADD m", None),
}
"""For each type, the command that stores it, and its value if the test compares it."""
METHODS = {
    "counter": {"get": ((), 1, 1), "increment": ((), 2, 2)},
    "map": {
        "get": (("m",), 1, {"m": 1}),
        "put": (("m", 2), None, {"m": 2}),
        "update": (({"n": 2},), None, {"m": 1, "n": 2}),
        "increment": (("m",), 2, {"m": 2}),
        "remove": (("m",), 1, {}),
        "contains": (("m",), True, {"m": 1}),
        "keys": ((), ["m"], {"m": 1}),
        "items": ((), {"m": 1}.items(), {"m": 1}),
        "all": ((), {"m": 1}, {"m": 1}),
        "size": ((), 1, {"m": 1}),
    },
    "set": {
        "add": (("n",), 1, {"m", "n"}),
        "remove": (("m",), 1, set()),
        "contains": (("m",), True, {"m"}),
        "all": ((), {"m"}, {"m"}),
        "size": ((), 1, {"m"}),
    },
    "sorted_set": {
        "get": (("m",), 1, {"m": 1}),
        "put": (("m", 2), None, {"m": 2}),
        "update": (({"n": 2},), None, {"m": 1, "n": 2}),
        "increment": (("m",), 2, {"m": 2}),
        "remove": (("m",), 1, {}),
        "rank": (("m",), 0, {"m": 1}),
        "keys": ((), ["m"], {"m": 1}),
        "items": ((), {"m": 1}.items(), {"m": 1}),
        "all": ((), {"m": 1}, {"m": 1}),
        "range": ((), {"m": 1}, {"m": 1}),
        "between": ((0, 5), {"m": 1}, {"m": 1}),
        "size": ((), 1, {"m": 1}),
    },
}
"""For each method of each type: its arguments, its result, and what the key holds afterwards."""


@pytest.fixture(scope="module")
def db(shared_cluster):
    with quorate.connect(f"127.0.0.1:{shared_cluster.port(1)}", timeout_ms=PATIENT_TIMEOUT_MS) as client:
        client.bucket("types-none").configure(conflicts="none")
        yield client


@pytest.fixture
def store(shared_cluster):
    """Stores a key of a type, and returns a function that reads the key's Redis type."""
    with redis.Redis(port=shared_cluster.port(1), socket_timeout=PATIENT_TIMEOUT_MS / 1000) as plain:

        def run(bucket, key, kind):
            verb, *arguments = STORED[kind][0].split()
            plain.execute_command(verb, f"{bucket}:{key}", *arguments)
            return lambda: plain.type(f"{bucket}:{key}")

        yield run


def kinds_in(name):
    return [kind for kind in STORED if name == "types-none" or kind not in ("list", "stream")]


def contents(bucket, key):
    return [(one.data, one.content_type) for one in bucket.get(key).siblings]


@pytest.mark.parametrize("name", ["types-none", "types-siblings"])
@pytest.mark.parametrize("view", METHODS)
def test_each_method_of_a_type_works_on_that_type_only(db, store, name, view):
    bucket = db.bucket(name)
    assert set(METHODS[view]) == {one for one in dir(getattr(bucket, view)("k")) if not one.startswith("_")}
    for method, (arguments, result, after) in METHODS[view].items():
        store(name, f"{view}.{method}", view)
        typed = getattr(bucket, view)(f"{view}.{method}")
        assert getattr(typed, method)(*arguments) == result, method
        assert (typed.get() if view == "counter" else typed.all()) == after, method
    for kind in (one for one in kinds_in(name) if one != view):
        key = f"{kind}-as-{view}"
        store(name, key, kind)
        before = contents(bucket, key)
        for method, (arguments, _, _) in METHODS[view].items():
            with pytest.raises(quorate.WrongType):
                getattr(getattr(bucket, view)(key), method)(*arguments)
        assert contents(bucket, key) == before, kind


@pytest.mark.parametrize("where", ["types-none", "types-siblings", "transaction"])
def test_each_method_of_a_bucket_works_on_each_type_or_is_refused(db, store, where):
    name = "types-none" if where == "transaction" else where
    bucket = db.bucket(name)

    def call(method, *arguments):
        if where == "transaction":
            return db.transaction(lambda tx: getattr(tx.bucket(name), method)(*arguments))
        return getattr(bucket, method)(*arguments)

    for kind in kinds_in(name):
        key, value = f"{where}-{kind}", STORED[kind][1]
        type_now = store(name, key, kind)
        stored_type, got = type_now(), call("get", key)
        assert got and (value is None or got.value in (value, str(value).encode())), kind
        assert bucket.contains(key) and bucket.get_many([key])[key].value == got.value
        bucket.expire(key, 1_000)
        assert 0 < bucket.ttl(key) <= 1_000
        bucket.persist(key)
        assert bucket.ttl(key) == 0
        if kind in ("text", "counter"):
            call("update", key, lambda old: old + old)
            assert bucket.get(key).value == got.value + got.value
        else:
            with pytest.raises(quorate.WrongType):
                call("update", key, lambda old: old)
            assert bucket.get(key).value == got.value
        assert type_now() == stored_type
        call("put", key, "new")
        assert (bucket.get(key).value, type_now()) == ("new", b"string"), kind

        type_now = store(name, f"{key}-deleted", kind)
        call("delete", f"{key}-deleted")
        assert type_now() == b"none"


@pytest.mark.parametrize("kind", ["map", "set", "sorted_set", "list"])
def test_a_collection_is_put_back_only_with_a_content_type(db, store, kind):
    bucket, key = db.bucket("types-none"), f"put-back-{kind}"
    type_now = store("types-none", key, kind)
    stored_type, (sibling,) = type_now(), bucket.get(key).siblings
    for put_back in (
        lambda: bucket.put(key, sibling.value),
        lambda: bucket.put(key, sibling.data),
        lambda: bucket.put(key, ["x" * 100_000]),
        lambda: db.transaction(lambda tx: tx.bucket("types-none").put(key, sibling.value)),
    ):
        bucket.put(key, sibling.value, content_type=sibling.content_type)
        with pytest.raises(quorate.WrongType, match=re.escape(sibling.content_type)):
            put_back()
        assert (type_now(), bucket.get(key).value) == (stored_type, sibling.value)
    with pytest.raises(quorate.BatchError) as refused:
        bucket.put_many({key: sibling.value})
    assert isinstance(refused.value.errors[key], quorate.WrongType)
    db.transaction(lambda tx: (tx.bucket("types-none").delete(key), tx.bucket("types-none").put(key, sibling.value)))
    assert type_now() == b"string"


def test_http_replaces_a_collection_with_json_only_if_it_has_a_content_type(store, shared_cluster):
    type_now, path = store("types-none", "sent", "map"), "/v1/buckets/types-none"
    send = partial(send_http_request, shared_cluster, 1)
    transaction = json.dumps({"writes": [{"key": "sent", "value": "[1]"}]}).encode()
    refusals = [
        send("PUT", f"{path}/keys/sent", b"[1]"),
        send("PUT", f"{path}/keys/sent", b"[1]", Content_Type="application/x-www-form-urlencoded"),
        send("POST", f"{path}/transaction", transaction, Content_Type="application/json"),
    ]
    assert ([reply.status for reply in refusals], type_now()) == ([409] * 3, b"hash")
    assert send("PUT", f"{path}/keys/sent", b"[1]", Content_Type="application/json").status == 204


def test_a_put_with_a_context_keeps_the_ttl_in_every_interface(db, shared_cluster):
    bucket, path = db.bucket("types-none"), "/v1/buckets/types-none"
    send = partial(send_http_request, shared_cluster, 1)

    def transact(context):
        document = {"conditions": [{"key": "kept", "context": context}], "writes": [{"key": "kept", "value": "new"}]}
        send("POST", f"{path}/transaction", json.dumps(document).encode(), Content_Type="application/json")

    def read_and_put(tx, deletes=False):
        inside = tx.bucket("types-none")
        inside.get("kept")
        if deletes:
            inside.delete("kept")
        inside.put("kept", "new")

    for put, keeps in [
        (lambda context: bucket.put("kept", "new", context), True),
        (lambda context: bucket.put("kept", "new", context, ttl=0), False),
        (lambda context: bucket.put_many({"kept": "new"}, contexts={"kept": context}), True),
        (lambda _: db.transaction(read_and_put), True),
        (lambda _: db.transaction(partial(read_and_put, deletes=True)), False),
        (lambda context: send("PUT", f"{path}/keys/kept", b"new", Quorate_Context=context), True),
        (lambda context: send("PUT", f"{path}/keys/kept?ttl=0", b"new", Quorate_Context=context), False),
        (lambda context: send("PUT", f"{path}/keys/kept", b"new", If_Match=f'"{context}"'), True),
        (lambda _: send("PUT", f"{path}/keys/kept", b"new", If_None_Match='"other"'), False),
        (transact, True),
        (lambda context: shared_cluster.cli("put", "types-none", "kept", "new", "--context", context), True),
    ]:
        context = bucket.put("kept", "old", ttl=1_000)
        (old,) = bucket.get("kept").siblings
        put(context)
        (new,) = bucket.get("kept").siblings
        assert (new.data, new.expires_ms) == (b"new", old.expires_ms if keeps else 0)


def test_an_empty_context_creates_a_key_only_once_in_a_conflicts_none_bucket(db, shared_cluster):
    bucket, path = db.bucket("types-none"), "/v1/buckets/types-none"
    send = partial(send_http_request, shared_cluster, 1)
    bucket.put("once", "first", context="")
    with pytest.raises(quorate.ConditionNotMet):
        bucket.put("once", "second", context="")
    transaction = json.dumps({"conditions": [{"key": "once", "context": ""}]}).encode()
    check = partial(send, "POST", f"{path}/transaction", transaction, Content_Type="application/json")
    refusals = [send(method, f"{path}/keys/once", b"x", Quorate_Context="") for method in ("PUT", "DELETE")]
    assert [reply.status for reply in (*refusals, check())] == [412] * 3
    assert shared_cluster.cli("put", "types-none", "once", "second", "--context", "").returncode == 7
    assert bucket.get("once").value == "first"
    bucket.delete("once")
    assert check().status == 204


def test_an_asyncio_client_replaces_a_map_with_json_only_if_asked_to(db, shared_cluster):
    async def change():
        async with quorate.aio.connect(shared_cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as client:
            bucket = client.bucket("types-siblings")
            await bucket.map("cart").put("milk", 1)
            cart = await bucket.map("cart").all() | {"tea": 2}
            with pytest.raises(quorate.WrongType):
                await bucket.put("cart", cart)
            await bucket.put("cart", cart, content_type="application/json")

    asyncio.run(change())
    assert db.bucket("types-siblings").get("cart").value == {"milk": 1, "tea": 2}


def test_the_command_line_replaces_a_collection_with_json_only_if_asked_to(store, shared_cluster):
    type_now, put = store("types-none", "piped", "map"), ("put", "types-none", "piped", '{"m": "1"}')
    refused = shared_cluster.cli(*put)
    assert refused.returncode and b"application/vnd.quorate.hash+json" in refused.stderr
    assert type_now() == b"hash"
    assert (shared_cluster.cli(*put, "--type", "json").returncode, type_now()) == (0, b"string")


def test_a_field_stays_a_number_after_increments_by_fractions(db):
    cart = db.bucket("types-siblings").map("fractions")
    for amount in (0.00001, 0.1 * 3, 1000 / 3):
        assert cart.increment("total", amount) == cart["total"]


def test_a_transaction_runs_again_if_a_key_that_it_has_read_without_tx_changes(db):
    bucket, seen = db.bucket("types-none"), []
    bucket.map("prices").put("tea", 1)

    def order(tx):
        seen.append(bucket.map("prices")["tea"])
        if len(seen) == 1:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(bucket.map("prices").put, "tea", 2).result()
        tx.bucket("types-none").put("paid", seen[-1])

    db.transaction(order)
    assert (seen, bucket.get("paid").value) == ([1, 2], 2)


@pytest.mark.parametrize("keep_ttl", [False, True])
def test_a_transaction_adds_keys_and_updates_a_ttl_as_a_bucket_does(db, keep_ttl):
    bucket = db.bucket("types-none")
    outside, inside = bucket.add(1, ttl=1_000), db.transaction(lambda tx: tx.bucket("types-none").add(1, ttl=1_000))
    bucket.update(outside, lambda old: old + 1, keep_ttl=keep_ttl)
    db.transaction(lambda tx: tx.bucket("types-none").update(inside, lambda old: old + 1, keep_ttl=keep_ttl))
    assert [(bucket.get(key).value, bucket.ttl(key) > 0) for key in (outside, inside)] == [(2, True)] * 2


def test_a_field_that_spells_a_number_beyond_floats_is_read_as_text(db, shared_cluster):
    with redis.Redis.from_url(f"redis://{shared_cluster.address(1)}") as client:
        client.hset("ids:commit", mapping={"id": "12e999", "negative": "-1E400", "large": "1e+20"})
    assert db.bucket("ids").map("commit").all() == {"id": "12e999", "negative": "-1E400", "large": 1e20}


def test_no_interface_stores_invalid_json_as_json(db, shared_cluster):
    bucket, kind, headers = db.bucket("types-none"), "application/json", {"Content_Type": "application/json"}
    with pytest.raises(quorate.CallerError, match="not valid JSON"):
        bucket.put("half", "{", content_type=kind)
    with pytest.raises(quorate.CallerError, match="not valid JSON"):
        db.transaction(lambda tx: tx.bucket("types-none").put("half", "{", content_type=kind))
    write = {"value": "{", "content_type": kind}
    for method, path, body in [
        ("PUT", "keys/half", "{"),
        ("POST", "keys", "{"),
        ("POST", "transaction", json.dumps({"writes": [{"key": "half", **write}]})),
        ("POST", "entry?key=half", json.dumps({"edit": {"action": "save", **write}})),
    ]:
        reply = send_http_request(shared_cluster, 1, method, f"/v1/buckets/types-none/{path}", body.encode(), **headers)
        assert (reply.status, b"not valid JSON" in reply.body) == (400, True), path
    assert not bucket.get("half")
