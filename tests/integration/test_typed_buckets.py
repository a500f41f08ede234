"""Typed buckets of both Python clients, on a real node, and as mypy sees them."""

import pickle
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from uuid import UUID

import msgspec
import pydantic
import pytest

import quorate
from quorate import CallerError, WrongType
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS

pytestmark = pytest.mark.integration


@dataclass
class Order:
    id: UUID
    placed: datetime
    total: Decimal
    items: set[str]


class OrderStruct(msgspec.Struct):
    id: UUID
    placed: datetime
    total: Decimal
    items: set[str]


class OrderModel(pydantic.BaseModel, strict=True):
    id: UUID = pydantic.Field(serialization_alias="orderId")
    placed: datetime
    total: Decimal
    items: set[str]


@dataclass
class Cart:
    items: set[str] = field(default_factory=set)


@dataclass
class Customer:
    orders: list[OrderModel]


class Login(pydantic.BaseModel):
    token: pydantic.SecretStr


ORDER_FIELDS = {
    "id": UUID(int=7),
    "placed": datetime(2026, 1, 2, 3, 4, 5, 6, UTC),
    "total": Decimal("0.10"),
    "items": {"a"},
}
ORDER_CLASSES = [Order, OrderStruct, OrderModel]


def merge_carts(a, b):
    return Cart(a.items | b.items)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        *[(kind, kind(**ORDER_FIELDS)) for kind in ORDER_CLASSES],
        (Customer, Customer([OrderModel(**ORDER_FIELDS)])),
        (dict[str, OrderModel], {"a": OrderModel(**ORDER_FIELDS)}),
        (list[Cart], [Cart({"tea"})]),
        (int | str, "3"),
    ],
)
def test_values_are_stored_as_json_and_read_back_equal(with_each_client, kind, value):
    async def scenario(db, name):
        bucket = db.bucket(name, type=kind)
        assert (await bucket.get("k")).value is None
        await bucket.put("k", value)
        got = await bucket.get("k")
        assert got.value == value == pickle.loads(pickle.dumps(got)).value
        assert got.siblings[0].content_type == "application/json"
        if kind in ORDER_CLASSES:
            assert (await db.bucket(name).get("k")).value["total"] == "0.10"

    with_each_client(scenario)


def test_get_and_update_merge_siblings_with_the_buckets_merge_function(with_each_client):
    async def scenario(db, name):
        carts = db.bucket(name, type=Cart, merge=merge_carts)
        for item in "abc":
            await carts.put("k", Cart({item}), context="")
        got = await carts.get("k")
        assert (len(got), got.value) == (3, Cart({*"abc"}))
        assert (await carts.get_many(["k"]))["k"].value == got.value
        assert (await db.bucket(name, merge=lambda a, b: {"n": a.get("n", 1) + 1}).get("k")).value == {"n": 3}
        with pytest.raises(quorate.SiblingsError):
            await db.bucket(name, type=Cart).update("k", lambda cart: cart)
        with pytest.raises(CallerError, match="returned None"):
            await db.bucket(name, type=Cart, merge=lambda a, b: None).update("k", lambda cart: cart or Cart())
        assert await carts.update("k", lambda cart: Cart(cart.items - {"a"}), ttl=60) == Cart({*"bc"})
        assert len(await carts.get("k")) == 1

    with_each_client(scenario)


@pytest.mark.parametrize("kind", ORDER_CLASSES)
def test_update_keeps_unknown_fields_that_a_newer_application_version_wrote(with_each_client, kind):
    def add_item(order):
        order.items.add("b")
        return order

    async def scenario(db, name):
        plain, orders = db.bucket(name), db.bucket(name, type=kind, merge=lambda a, b: a)
        await plain.put("k", {**msgspec.to_builtins(ORDER_FIELDS), "coupon": "SALE"})
        await orders.update("k", add_item, ttl=60)
        stored = (await plain.get("k")).value
        assert (stored["coupon"], sorted(stored["items"])) == ("SALE", ["a", "b"])
        assert await plain.ttl("k") > 0
        await plain.put("k", {**stored, "coupon": "FREE"}, context="")
        with pytest.raises(WrongType, match=r"'k'.*coupon"):
            await orders.update("k", add_item)
        assert len(await plain.get("k")) == 2

    with_each_client(scenario)


@pytest.mark.parametrize("kind", ORDER_CLASSES)
def test_a_value_of_the_wrong_type_is_reported_with_its_key_and_field_and_is_kept(with_each_client, kind):
    async def scenario(db, name):
        stored = {**msgspec.to_builtins(ORDER_FIELDS), "placed": "confidential"}
        context = await db.bucket(name).put("order-1", stored)
        orders = db.bucket(name, type=kind)
        got = await orders.get("order-1")
        with pytest.raises(WrongType, match=r"order-1.*placed") as raised:
            _ = got.value
        assert "confidential" not in str(raised.value)
        with pytest.raises(WrongType, match=r"order-1.*placed"):
            await orders.update("order-1", lambda _: kind(**ORDER_FIELDS))
        after = await db.bucket(name).get("order-1")
        assert (after.value, after.context) == (stored, context)

    with_each_client(scenario)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Cart, Order(**ORDER_FIELDS)),
        (Cart, None),
        (Cart, Cart({1})),
        (Cart, Cart({object()})),
        (list[float], [float("nan")]),
        (OrderModel, OrderModel.model_construct(**{**ORDER_FIELDS, "items": 3})),
        (Login, Login(token="sesame")),
    ],
)
def test_a_typed_bucket_refuses_to_write_a_value_that_it_could_not_read_back(with_each_client, kind, value):
    async def scenario(db, name):
        with pytest.raises(CallerError):
            await db.bucket(name, type=kind).put("k", value)
        assert not await db.bucket(name).get("k")

    with_each_client(scenario)


def test_a_buckets_value_type_applies_in_transactions_queries_feeds_and_maps(shared_node):
    with quorate.connect(shared_node.address(1), timeout_ms=PATIENT_TIMEOUT_MS) as db:
        carts = db.bucket("everywhere", type=Cart, merge=merge_carts)
        carts.configure(conflicts="none")
        carts.feed()
        db.transaction(lambda tx: tx.bucket("everywhere", type=Cart).put("{a}1", Cart({"tea"})))
        assert db.transaction(lambda tx: tx.bucket("everywhere", type=Cart).get("{a}1").value) == Cart({"tea"})
        db.bucket("everywhere").put("{a}2", {"items": 1, "owner": "ann"})
        carts.index("owner").create()
        with pytest.raises(quorate.ConditionNotMet) as not_met:
            carts.put("{a}2", Cart(), if_absent=True)
        listed = dict(carts.range("{a}")), {one.key: one.got for one in carts.changes()}
        assert [found["{a}1"].value for found in listed] == [Cart({"tea"})] * 2
        for got in [
            *[found["{a}2"] for found in (*listed, dict(carts.index("owner").query("ann")))],
            not_met.value.got,
        ]:
            with pytest.raises(WrongType, match=r"\{a\}2.*items"):
                _ = got.value
        carts.map("m")["ann"] = Cart({"tea"})
        assert carts.map("m").all() == {"ann": Cart({"tea"})}
        for wrong in ({"codec": Cart}, {"type": "Cart"}, {"type": Cart()}, {"merge": 1}):
            with pytest.raises(CallerError):
                db.bucket("everywhere", **wrong)
        with pytest.raises(CallerError, match="Bucket"):
            db.transaction(lambda tx: tx.bucket(carts))
    assert quorate.aio.TypedBucket[Cart].__value__.__origin__ is quorate.aio.Bucket[Cart].__origin__


TYPED_PROGRAM = """
from dataclasses import dataclass
from typing import Any, assert_type
import quorate, quorate.aio

@dataclass
class Cart:
    items: set[str]

def union(a: Cart, b: Cart) -> Cart:
    return Cart(a.items | b.items)

def blocking(db: quorate.Client, tx: quorate.Transaction, plain: quorate.Bucket, got: quorate.Got) -> None:
    carts = db.bucket("carts", type=Cart, merge=union)
    assert_type(carts.get("k").value, Cart | None)
    assert_type(carts.get_many(["k"])["k"].value, Cart | None)
    assert_type(carts.update("k", lambda cart: cart or Cart(set())), Cart)
    assert_type(tx.bucket("carts", type=Cart).get("k").value, Cart | None)
    for untyped in (plain.get("k").value, got.value):
        assert_type(untyped, Any)
    assert_type(db.bucket("plain").get("k").value, Any)
    carts.put("k", Cart(set()))
    carts.put("k", {"items": []})  # rejected
    carts.update("k", lambda cart: Cart(cart.items))  # rejected
    tx.bucket("carts", type=Cart).put("k", 1)  # rejected
    db.bucket("numbers", type=int, merge=union)  # rejected

async def waiting(db: quorate.aio.Client) -> None:
    carts: quorate.aio.TypedBucket[Cart] = db.bucket("carts", type=Cart, merge=union)
    assert_type((await carts.get("k")).value, Cart | None)
    await carts.put("k", "tea")  # rejected
"""


@pytest.mark.slow
def test_mypy_infers_the_value_type_of_a_typed_bucket(tmp_path):
    (tmp_path / "program.py").write_text(TYPED_PROGRAM)
    command = [sys.executable, "-m", "mypy", "--strict", "program.py"]
    report = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    rejected = {number for number, line in enumerate(TYPED_PROGRAM.split("\n"), 1) if line.endswith("# rejected")}
    assert set(map(int, re.findall(r":(\d+): error", report))) == rejected, report


@pytest.mark.parametrize("kind", ORDER_CLASSES)
def test_an_index_orders_datetimes_by_time_and_a_query_takes_the_fields_type(with_each_client, kind):
    ten = datetime(2026, 1, 1, 10, tzinfo=UTC)
    times = {"c": ten.replace(hour=11, tzinfo=timezone(timedelta(hours=2))), "b": ten, "a": ten.replace(microsecond=5)}

    async def scenario(db, name):
        async def find(index, *value, **bounds):
            return "".join(key for key, _ in (await orders.index(index).page(*value, **bounds))[0])

        orders = db.bucket(name, type=kind)
        await orders.put_many({key: kind(**ORDER_FIELDS | {"placed": at}) for key, at in times.items()})
        await orders.index("placed").create()
        assert await find("placed") == await find("placed", None, start="2026-01") == "cba"
        assert await find("placed", start=ten) == "ba"
        assert await find("placed", ten.replace(hour=9)) == "c"
        await orders.index("total").create()
        assert await find("total", start=Decimal("9e-9"), stop=Decimal(100_000)) == "abc"
        await orders.index("id").create()
        assert await find("id", UUID(int=7)) == await find("id", Enum("Id", {"A": str(UUID(int=7))}).A) == "abc"
        with pytest.raises(CallerError, match="None"):
            await find("id", None)
        await orders.index("old").create("placed", "text")
        assert (await orders.index("old").create("placed"))["type"] == "text"
        with pytest.raises(CallerError, match="text index"):
            await find("old", start=ten)

    with_each_client(scenario)


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_update_can_keep_the_exact_expiry_and_persist_removes_it(with_each_client, conflicts):
    async def scenario(db, name):
        async def update(ttl):
            await bucket.update("k", lambda count: (count or 0) + 1, ttl=ttl, keep_ttl=True)
            return (await bucket.get("k")).siblings[0].expires_ms

        bucket = db.bucket(name)
        await bucket.configure(conflicts=conflicts, ttl=5000)
        assert await update(600) == await update(900) == await update(None) > 0
        await bucket.persist("k")
        assert await update(600) == 0

    with_each_client(scenario)


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_update_keeps_a_keys_own_ttl_and_restarts_the_buckets(with_each_client, conflicts):
    async def scenario(db, name):
        async def expiries():
            return [got.siblings[0].expires_ms for got in (await bucket.get_many(ttls)).values()]

        bucket, ttls = db.bucket(name), {"own": 600, "never": 0, "bucket": None}
        await bucket.configure(conflicts=conflicts, ttl=5000)
        for key, ttl in ttls.items():
            await bucket.put(key, 1, ttl=ttl)
        own, _, of_bucket = await expiries()
        await bucket.configure(ttl=9000)
        for key in ttls:
            await bucket.update(key, lambda count: count + 1)
        *kept, restarted = await expiries()
        assert kept == [own, 0] and restarted > of_bucket
        await bucket.update("own", lambda count: count + 1, ttl=0)
        assert await bucket.ttl("own") == 0

    with_each_client(scenario)


@pytest.mark.parametrize("conflicts_first", [False, True])
def test_a_transactions_update_keeps_a_keys_own_ttl_and_restarts_the_buckets(shared_node, conflicts_first):
    name, ttls, runs = f"own-ttl-{conflicts_first}", {"own": 600, "never": 0, "bucket": None}, []

    def add_two(tx):
        runs.append(tx.bucket(name).get("other"))
        for key in [*ttls, *ttls]:
            tx.bucket(name).update(key, lambda count: count + 1)
        if conflicts_first and len(runs) == 1:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(bucket.put, "other", 1).result()

    with quorate.connect(shared_node.address(1), timeout_ms=PATIENT_TIMEOUT_MS) as db:
        bucket = db.bucket(name)
        bucket.configure(conflicts="none", ttl=5000)
        for key, ttl in ttls.items():
            bucket.put(key, 1, ttl=ttl)
        own, _, of_bucket = [got.siblings[0].expires_ms for got in bucket.get_many(ttls).values()]
        bucket.configure(ttl=9000)
        db.transaction(add_two)
        *kept, restarted = [got.siblings[0].expires_ms for got in bucket.get_many(ttls).values()]
        assert kept == [own, 0] and restarted > of_bucket
        assert (bucket.get("own").value, len(runs)) == (3, 1 + conflicts_first)


def test_a_transactions_update_keeps_unknown_fields_and_the_expiry(shared_node):
    def add_two_items(tx):
        carts = tx.bucket("newer", type=Cart)
        for _ in range(2):
            carts.update("k", lambda cart: Cart({*cart.items, str(len(cart.items))}), keep_ttl=True)

    with quorate.connect(shared_node.address(1), timeout_ms=PATIENT_TIMEOUT_MS) as db:
        plain = db.bucket("newer")
        plain.configure(conflicts="none")
        plain.put("k", {"items": [], "coupon": "SALE"}, ttl=600)
        [before] = plain.get("k").siblings
        db.transaction(add_two_items)
        [after] = plain.get("k").siblings
        assert (sorted(after.value["items"]), after.value["coupon"]) == (["0", "1"], "SALE")
        assert after.expires_ms == before.expires_ms


@dataclass
class Token:
    digest: bytes
    owner: str


class TokenModel(pydantic.BaseModel, ser_json_bytes="base64", val_json_bytes="base64"):
    digest: bytes
    owner: str


@pytest.mark.parametrize("kind", [Token, TokenModel])
def test_a_query_for_raw_bytes_in_a_base64_field_is_refused(shared_node, kind):
    with quorate.connect(shared_node.address(1), timeout_ms=PATIENT_TIMEOUT_MS) as db:
        tokens = db.bucket(kind.__name__, type=kind)
        tokens.put("t", kind(digest=b"ab", owner="ann"))
        for name, value in (("digest", b"YWI="), ("owner", b"ann")):
            assert tokens.index(name).create()["type"] == "text"
            assert [key for key, _ in tokens.index(name).query(value)] == ["t"]
        with pytest.raises(CallerError, match="base64"):
            list(tokens.index("digest").query(b"ab"))


class Purchase(pydantic.BaseModel, serialize_by_alias=True):
    item_count: int = pydantic.Field(alias="itemCount")


@pytest.mark.parametrize(("stored", "asked"), [("itemCount", "item_count"), ("item_count", "itemCount")])
def test_every_write_stays_in_the_index_of_a_field_with_an_alias(with_each_client, stored, asked):
    async def scenario(db, name):
        plain = db.bucket(name)
        await plain.configure(conflicts="none")
        await plain.put("old", {stored: 1})
        typed = db.bucket(name, type=Purchase)
        for _ in range(2):
            status = await typed.index(asked).create()
            assert (status["field"], status["type"]) == (stored, "number")
        two = Purchase(itemCount=2)
        await typed.update("old", lambda _: two)
        await typed.update("new", lambda _: two)
        await typed.put("put", two)
        await typed.put_many({"many": two})
        await db.transaction(lambda tx: tx.bucket(name, type=Purchase).put("tx put", two))
        await db.transaction(lambda tx: tx.bucket(name, type=Purchase).update("tx update", lambda _: two))
        found, _ = await plain.index(asked).page(2)
        assert [got.value for _, got in found] == [{stored: 2}] * 6
        await plain.put("other", {asked: 1})
        with pytest.raises(CallerError, match="both"):
            await typed.index("second").create(asked)

    with_each_client(scenario)


def counted_as(alias):
    return pydantic.create_model("Counted", item_count=(int, pydantic.Field(validation_alias=alias)))


@pytest.mark.parametrize(
    ("name", "kind", "stored"),
    [
        ("union", Purchase | counted_as("n"), {"n": 1}),
        ("in-list", counted_as(pydantic.AliasPath("n", 0)), {"n": [1]}),
        ("dotted", counted_as("a.b"), {"a.b": 1}),
    ],
)
def test_an_index_is_refused_if_a_value_has_its_field_out_of_reach(shared_node, name, kind, stored):
    with quorate.connect(shared_node.address(1), timeout_ms=PATIENT_TIMEOUT_MS) as db:
        index = db.bucket(name, type=kind).index("item_count")
        db.bucket(name).put("k", stored)
        with pytest.raises(CallerError, match="would miss"):
            index.create()
        db.bucket(name).put("k", {"item_count": 1})
        index.create()
        assert [key for key, _ in index.query(1)] == ["k"]


def test_an_existing_index_finds_a_default_that_the_struct_omits(with_each_client):
    class Ticket(msgspec.Struct, omit_defaults=True):
        state: str = "new"

    async def scenario(db, name):
        await db.bucket(name).index("state").create()
        tickets = db.bucket(name, type=Ticket)
        await tickets.put_many({"a": Ticket(), "b": Ticket("done")})
        await tickets.update("b", lambda _: Ticket())
        await tickets.put("c", Ticket())
        assert [key for key, _ in (await tickets.index("state").page("new"))[0]] == ["a", "b", "c"]

    with_each_client(scenario)
