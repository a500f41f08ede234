"""The Python clients against a healthy cluster of real processes."""

import asyncio
import operator
from collections.abc import Iterator
from datetime import timedelta
from functools import partial

import pytest

import quorate
import quorate.aio
from quorate.base.errors import CallerError, SiblingsError, WrongType
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, Cluster
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


@pytest.fixture
def db(shared_cluster: Cluster) -> Iterator[quorate.Client]:
    with quorate.connect(shared_cluster.address(1), timeout_ms=PATIENT_TIMEOUT_MS) as client:
        yield client


def test_values_are_read_back_unchanged(db: quorate.Client) -> None:
    bucket = db.bucket("kinds")
    for key, value in {"json": {"milk": 1, "eggs": [1, 2.5, None, True]}, "text": "Käse", "bytes": b"\x00\xff"}.items():
        context = bucket.put(key, value)
        found = bucket.get(key)
        assert found.value == value
        assert found.context == context
    assert bucket.get("json").siblings[0].content_type == "application/json"
    assert bucket.get("bytes").siblings[0].last_modified.year >= 2024


def test_a_key_can_be_absent_deleted_and_created_again(db: quorate.Client) -> None:
    bucket = db.bucket("gone")
    assert not bucket.get("k")
    bucket.delete("k", context=bucket.put("k", 1))
    assert not bucket.get("k")
    for value in (1, 2):
        bucket.put("k", value, context="")  # The empty context adds a sibling.
    assert len(bucket.get("k")) == 2
    bucket.delete("k")  # A delete without a context removes all siblings.
    deleted = bucket.get("k")
    assert not deleted
    bucket.put("k", 2, context=deleted.context)
    assert bucket.get("k").value == 2


def test_two_writers_with_one_context_leave_two_siblings_that_a_merge_resolves(db: quorate.Client) -> None:
    carts = db.bucket("carts")
    context = carts.put("alice", {"milk": 1})
    carts.put("alice", {"milk": 1, "tea": 1}, context=context)
    carts.put("alice", {"milk": 1, "jam": 1}, context=context)
    found = carts.get("alice")
    assert len(found.siblings) == 2
    with pytest.raises(SiblingsError):
        _ = found.value
    written = carts.update("alice", lambda cart: cart | {"bread": 1}, merge=operator.or_)
    assert written == {"milk": 1, "tea": 1, "jam": 1, "bread": 1}
    assert carts.get("alice").value == written


def test_clients_list_keys_configure_buckets_and_read_the_cluster_status(
    db: quorate.Client, shared_cluster: Cluster
) -> None:
    bucket = db.bucket("listing")
    for index in range(30):
        bucket.put(f"k{index:02}", index)
    assert sorted(bucket.keys("k1")) == [f"k1{index}" for index in range(10)]
    assert len(list(bucket.keys(limit=5))) == 5
    assert bucket.properties()["n"] == 3
    single = db.bucket("single")
    answered = single.configure(n=1, r=1, w=1)
    assert (answered["n"], answered.get("becomes", {"n": 1})["n"]) in {(1, 1), (3, 1)}
    # `configure` returns within a second, even if the change is not finished. Each call may ask another node.
    eventually("n is 1", lambda: single.properties()["n"] == 1 and db.buckets().get("single", {}).get("n") == 1)
    with pytest.raises(CallerError, match="colour"):
        bucket.configure(colour="blue")
    assert [member.client_address for member in db.ring().members] == shared_cluster.addresses
    assert db.status() and db.where("listing", "k00")


def test_a_refused_request_raises_a_caller_error_in_the_client(db: quorate.Client) -> None:
    bucket = db.bucket("refused")
    with pytest.raises(CallerError, match="context"):
        bucket.put("k", 1, context="nonsense")
    with pytest.raises(CallerError, match="w=9"):
        bucket.put("k", 1, w=9)
    assert not bucket.get("k")


def test_many_keys_are_read_in_one_call(db: quorate.Client, shared_cluster: Cluster) -> None:
    bucket = db.bucket("many")
    bucket.put("a", {"n": 1})
    bucket.put("b", "one", context="")
    bucket.put("b", "two", context="")
    bucket.map("m").put("field", 1)
    found = bucket.get_many(iter(["b", "absent", b"a"]))
    assert [(key, len(got)) for key, got in found.items()] == [("b", 2), ("absent", 0), (b"a", 1)]
    assert found[b"a"].value == {"n": 1} and bucket.get_many([]) == {}
    assert [key in bucket for key in ("a", "b", "m", "absent")] == [True, True, True, False]
    with pytest.raises(CallerError, match="list of keys"):
        bucket.get_many("ab")
    eventually("the bucket is listed", lambda: db.bucket_sizes().get("many", {}).get("keys"))

    async def read() -> list[object]:
        async with quorate.aio.connect(shared_cluster.address(2), timeout_ms=PATIENT_TIMEOUT_MS) as client:
            found = await client.bucket("many").get_many([*map(str, range(300)), "a"])
            return [got.value for got in found.values()]

    assert asyncio.run(read()) == [*[None] * 300, {"n": 1}]


def test_a_ttl_can_be_a_timedelta(db: quorate.Client) -> None:
    bucket = db.bucket("timed")
    bucket.put("k", 1, ttl=timedelta(hours=1))
    assert 3500 < bucket.ttl("k") <= 3600
    bucket.expire("k", timedelta(days=1))
    assert 86_000 < bucket.ttl("k") <= 86_400
    assert bucket.configure(ttl=timedelta(minutes=2))["ttl"] == 120
    assert bucket.configure(ttl=timedelta(milliseconds=1))["ttl"] == 1, "0 would mean that values never expire"
    with pytest.raises(CallerError, match="ttl"):
        bucket.put("k", 1, ttl=timedelta(milliseconds=-1))


def test_a_whole_number_can_be_added_to_a_fraction(db: quorate.Client) -> None:
    bucket = db.bucket("takings")
    for add in (bucket.counter("total").increment, partial(bucket.map("by-day").increment, "monday")):
        assert [add(19.5), add(5), add(), add(0.5), add(-1)] == [19.5, 24.5, 25.5, 26, 25]
    bucket.map("by-day").put("note", "closed")
    with pytest.raises(WrongType, match="not a number"):
        bucket.map("by-day").increment("note")


def test_a_transaction_changes_a_counter_and_a_map(db: quorate.Client) -> None:
    shop = db.bucket("typed-transaction")
    shop.configure(conflicts="none")
    shop.counter("visits").increment()
    shop.map("ann").update({"milk": 2})

    def visit(tx: quorate.Transaction) -> None:
        inside = tx.bucket("typed-transaction")
        inside.update("visits", lambda visits: (visits or 0) + 1)
        inside.put("ann", inside.get("ann").value | {"tea": "5"}, content_type="application/vnd.quorate.hash+json")

    with pytest.raises(WrongType, match="content_type") as refusal:
        db.transaction(lambda tx: tx.bucket("typed-transaction").update("ann", dict))
    assert "bucket.map" not in str(refusal.value), "a transaction has no such method"
    db.transaction(visit)
    assert (shop.counter("visits").increment(), shop.map("ann").all()) == (3, {"milk": 2, "tea": 5})


def test_add_stores_each_value_under_a_new_key(db: quorate.Client) -> None:
    bucket = db.bucket("added")
    keys = [bucket.add({"n": number}, ttl=600) for number in range(2)]
    assert [bucket.get(key).value for key in keys] == [{"n": 0}, {"n": 1}] and 0 < bucket.ttl(keys[0]) <= 600


def test_the_type_of_a_bound_says_whether_a_field_of_a_map_is_a_number(db: quorate.Client, caplog) -> None:
    bucket = db.bucket("postcodes")
    for code in (10115, 20095):
        bucket.map(str(code)).put("code", code)
    index = bucket.index("code")
    index.create()
    assert not caplog.text
    bucket.map("text").put("code", "10117")
    assert [key for key, _ in index.query(start="1", stop="2")] == ["10115", "text"]
    assert [key for key, _ in index.query("10117")] == ["text"]
    assert [key for key, _ in index.query(10115.0)] == ["10115"]
    with pytest.raises(quorate.CallerError, match='type="number"'):
        list(index.query(start=1, stop=2))


def test_habits_from_redis_and_dictionaries_raise_a_type_error_that_names_the_right_call(db: quorate.Client) -> None:
    bucket = db.bucket("habits")
    with pytest.raises(TypeError, match=r"put\("):
        bucket.set("k", "v")
    with pytest.raises(TypeError, match=r"put\("):
        bucket.set("k", "v", ex=60)
    bucket.put("k", {"a": 1})
    with pytest.raises(TypeError, match=r"\.value"):
        bucket.get("k")["a"]
