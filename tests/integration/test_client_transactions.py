"""Transactions and contended updates of the Python clients, on real nodes."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from contextvars import Context
from time import monotonic
from typing import Any

import pytest
import redis

import quorate
import quorate.aio
from quorate.base.errors import CallerError, ConditionNotMet
from tests.support.processes.cluster import Cluster

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def db(shared_cluster: Cluster) -> Iterator[quorate.Client]:
    with quorate.connect(shared_cluster.addresses, timeout_ms=10_000) as client:
        for name in ("bank", "ledger"):
            client.bucket(name).configure(conflicts="none")
        yield client


def test_transaction_writes_keep_their_types_and_ttls_and_can_be_read_back(db: quorate.Client) -> None:
    bank, ledger = db.bucket("bank"), db.bucket("ledger")
    bank.put("old", 1)
    bank.map("fields").put("a", 1)

    def change(tx: quorate.Transaction) -> Any:
        inside = tx.bucket("bank")
        fields = inside.get("fields")
        inside.put("fields", {**fields.value, "b": 2}, content_type=fields.siblings[0].content_type)
        inside.put("text", "é", ttl=100)
        inside.delete("old")
        tx.bucket("ledger").put("image", b"\xff", content_type="image/png")
        assert not bank.get("text")
        return inside.get("text").value, inside.get("old").value

    began_s = monotonic()
    assert db.transaction(change) == ("é", None)
    assert (bank.get("text").value, bank.get("old").value, bank.map("fields").all()) == ("é", None, {"a": 1, "b": 2})
    ttl = bank.ttl("text") or 0
    assert 99 - (monotonic() - began_s) <= ttl <= 100
    assert [(one.data, one.content_type) for one in ledger.get("image").siblings] == [(b"\xff", "image/png")]


def test_a_transaction_function_that_raises_writes_nothing(db: quorate.Client) -> None:
    kept = []

    def change(tx: quorate.Transaction) -> None:
        kept.append(tx.bucket("bank"))
        kept[0].put("never", kept[0].get("never").value or 1)
        raise LookupError

    with pytest.raises(LookupError):
        db.transaction(change)
    assert not db.bucket("bank").get("never")
    with pytest.raises(CallerError):
        kept[0].put("never", 2)


@pytest.mark.parametrize("ending", ["returns", "raises", "writes"])
def test_a_transaction_function_runs_again_if_it_has_read_inconsistent_values(db: quorate.Client, ending: str) -> None:
    bank = db.bucket("bank")
    for key in ("left", "right"):
        bank.put(key, 1)
    seen = []

    def look(tx: quorate.Transaction) -> Any:
        inside = tx.bucket("bank")
        left = inside.get("left").value
        if not seen:
            Context().run(db.transaction, lambda other: [other.bucket("bank").put(key, 2) for key in ("left", "right")])
        seen.append((left, inside.get("right").value))
        if ending == "raises":
            assert seen[-1] == (2, 2)
        if ending == "writes":
            inside.put("sum", sum(seen[-1]))
        return seen[-1]

    assert db.transaction(look) == (2, 2)
    assert seen == [(1, 2), (2, 2)]
    assert ending != "writes" or bank.get("sum").value == 4


def test_a_transaction_that_always_conflicts_gives_up_and_writes_nothing(db: quorate.Client) -> None:
    def change(tx: quorate.Transaction) -> None:
        tx.bucket("bank").put("outrun", tx.bucket("bank").get("busy").value or 0)
        Context().run(db.bucket("bank").counter("busy").increment)  # An empty context is outside the transaction.

    with pytest.raises(ConditionNotMet):
        db.transaction(change, timeout_ms=2_000)
    assert not db.bucket("bank").get("outrun")


@pytest.mark.parametrize("use", [lambda bucket: bucket.get("k"), lambda bucket: bucket.put("k", 1)])
def test_transactions_are_refused_in_always_writable_buckets(db: quorate.Client, use: Any) -> None:
    def change(tx: quorate.Transaction) -> None:
        tx.bucket("bank").put("mixed", 1)
        use(tx.bucket("carts"))

    with pytest.raises(CallerError, match="carts conflicts=none"):
        db.transaction(change)
    assert not db.bucket("bank").get("mixed") and not db.bucket("carts").get("k")


def test_kv_transact_refuses_a_condition_with_the_context_of_another_key(
    db: quorate.Client, shared_cluster: Cluster
) -> None:
    context = db.bucket("bank").put("mine", 1)
    with redis.Redis.from_url(f"redis://{shared_cluster.address(1)}") as client:
        with pytest.raises(redis.ResponseError, match="another key"):
            client.execute_command("KV.TRANSACT", "IF", "bank:yours", context, "DEL", "bank:mine")
        assert client.execute_command("KV.TRANSACT", "IF", "bank:mine", context, "DEL", "bank:mine") == b"OK"


def test_concurrent_transfers_between_accounts_keep_the_total_balance(
    db: quorate.Client, shared_cluster: Cluster
) -> None:
    names = [f"account{number}" for number in range(4)]
    db.transaction(lambda tx: [tx.bucket("bank").put(name, 100) for name in names])

    async def total(tx: quorate.aio.Transaction) -> int:
        return sum([(await tx.bucket("bank").get(name)).value for name in names])

    async def work(client: quorate.aio.Client, number: int) -> int:
        async def transfer(tx: quorate.aio.Transaction) -> None:
            bank = tx.bucket("bank")
            for name, amount in ((names[number % 4], -1), (names[(number + 1) % 4], 1)):
                await bank.put(name, (await bank.get(name)).value + amount)

        await client.transaction(transfer)
        return await client.transaction(total)

    async def main() -> list[int]:
        async with quorate.aio.connect(shared_cluster.addresses) as client:
            return await asyncio.gather(*[work(client, number) for number in range(41)])

    assert asyncio.run(main()) == [400] * 41
    assert [db.bucket("bank").get(name).value for name in names] == [99, 101, 100, 100]


def add_one(value: int | None) -> int:
    return (value or 0) + 1


@pytest.mark.parametrize("count", [1, pytest.param(10, marks=pytest.mark.slow)])
def test_concurrent_updates_from_threads_all_succeed(db: quorate.Client, shared_cluster: Cluster, count: int) -> None:
    with ExitStack() as stack, ThreadPoolExecutor(100) as pool:
        banks = [stack.enter_context(quorate.connect(shared_cluster.addresses)).bucket("bank") for _ in range(count)]
        results = list(pool.map(lambda number: banks[number % count].update(f"threads{count}", add_one), range(100)))
    assert sorted(results) == list(range(1, 101))


@pytest.mark.parametrize("count", [pytest.param(1, marks=pytest.mark.slow), 10])
def test_concurrent_updates_from_asyncio_tasks_all_succeed(
    db: quorate.Client, shared_cluster: Cluster, count: int
) -> None:
    async def main() -> list[int]:
        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(quorate.aio.connect(shared_cluster.addresses)) for _ in range(count)
            ]
            banks = [client.bucket("bank") for client in clients]
            return await asyncio.gather(
                *[banks[number % count].update(f"tasks{count}", add_one) for number in range(100)]
            )

    assert sorted(asyncio.run(main())) == list(range(1, 101))
