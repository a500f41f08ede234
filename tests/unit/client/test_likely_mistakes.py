"""The usual mistakes with values and transactions are refused or logged, and programs without them see neither."""

import asyncio
import logging
from types import SimpleNamespace

import pytest

import quorate
import quorate.aio
from quorate.client import likely_mistakes
from quorate.client.values import Got
from tests.support.protocols.client_fakes import FakeCluster


@pytest.fixture(autouse=True)
def warnings(caplog):
    likely_mistakes._warned_places.clear()
    with caplog.at_level(logging.WARNING, likely_mistakes.__name__):
        yield caplog


@pytest.fixture
def cluster():
    with FakeCluster(1) as cluster:
        cluster.nodes[0].script = lambda arguments: b"+OK\r\n" if arguments[0] == b"KV.TRANSACT" else None
        yield cluster


def run_transaction(cluster, function):
    async def main():
        async with quorate.aio.connect(cluster.seeds, timeout_ms=20_000) as db:
            return await db.transaction(lambda tx: function(db, tx))

    return asyncio.run(main())


def got_of(data, codec=None):
    return Got("", [[data, b"application/json", 0, 0]], codec)


def test_a_change_that_the_next_copy_of_a_value_lacks_is_logged_once_for_each_line(warnings):
    for _ in range(3):
        got = got_of(b'{"tea": 1}')
        got.value["milk"] = 2
        assert got.value == {"tea": 1}
    (message,) = warnings.messages
    assert message.startswith(__file__)


@pytest.mark.parametrize("decode", [lambda: {"tea": 1}, object, lambda: float("nan")])
def test_an_unchanged_value_can_be_read_repeatedly(warnings, decode):
    got = got_of(b"", SimpleNamespace(decode=lambda *_: decode()))
    assert got.value is not got.value
    assert not warnings.messages


@pytest.mark.parametrize("write", [lambda stock: stock.put("tea", 1), lambda stock: stock.delete_many(["tea"])])
def test_a_write_that_bypasses_its_transaction_is_logged(cluster, warnings, write):
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db:
        stock = db.bucket("stock")
        db.transaction(lambda tx: tx.bucket("stock").put("tea", stock.get("milk").value))
        write(stock)
        assert not warnings.messages
        db.transaction(lambda _: write(stock))
    (message,) = warnings.messages
    assert message.startswith(__file__)


@pytest.mark.parametrize("read", [lambda stock: stock.get("tea"), lambda stock: stock.get_many([b"tea"])])
@pytest.mark.parametrize("write", [lambda stock: stock.put("tea", 1), lambda stock: stock.delete("tea")])
def test_a_write_of_a_key_that_was_read_only_outside_its_transaction_is_logged(cluster, warnings, read, write):
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db, quorate.connect(cluster.seeds, None, 20_000) as other:
        stock = db.bucket("stock")
        read(stock)
        db.transaction(lambda tx: write(tx.bucket("stock")))
        db.transaction(lambda tx: (read(stock), write(tx.bucket("orders"))))
        db.transaction(lambda tx: (read(stock), tx.bucket("stock").get("tea"), write(tx.bucket("stock"))))
        db.transaction(lambda tx: (write(tx.bucket("stock")), read(stock)))
        db.transaction(lambda tx: (read(other.bucket("stock")), write(tx.bucket("stock"))))
        assert not warnings.messages
        db.transaction(lambda tx: (read(stock), write(tx.bucket("stock"))))
    (message,) = warnings.messages
    assert message.startswith(__file__)


@pytest.mark.parametrize("read", [lambda stock: stock.get("tea"), lambda stock: stock.counter("tea").get()])
def test_an_asyncio_write_of_a_key_that_was_read_outside_its_transaction_is_logged(cluster, warnings, read):
    cluster.nodes[0].script = lambda arguments: {b"KV.TRANSACT": b"+OK\r\n", b"GET": b"$1\r\n1\r\n"}.get(arguments[0])

    async def buy(db, tx):
        await asyncio.gather(read(db.bucket("stock")))
        await tx.bucket("stock").put("tea", 0)

    run_transaction(cluster, buy)
    (message,) = warnings.messages
    assert message.startswith(__file__)


def test_few_queries_check_their_index_and_an_older_node_answers_them_all(cluster):
    empty = b"*2\r\n$0\r\n\r\n*0\r\n"
    cluster.nodes[0].script = lambda arguments: (
        b"-ERR unknown option 'WARN'\r\n"
        if b"WARN" in arguments
        else {b"KV.QUERY": empty, b"KV.KEYS": empty}.get(arguments[0])
    )
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db:
        for _ in range(20):
            assert db.bucket("goods").index("price").page() == ([], "")
    assert sum(b"WARN" in sent for sent in cluster.sent(b"KV.QUERY")) == len(cluster.sent(b"KV.KEYS")) == 5


def test_an_asyncio_write_is_logged_only_while_its_transaction_runs(cluster, warnings):
    async def main():
        async with quorate.aio.connect(cluster.seeds, timeout_ms=20_000) as db:
            stock, committed = db.bucket("stock"), asyncio.Event()

            async def write_later():
                await committed.wait()
                await stock.put("tea", 1)

            async def start_task(tx):
                await tx.bucket("stock").put("tea", 2)
                return asyncio.create_task(write_later())

            task = await db.transaction(start_task)
            committed.set()
            await task
            assert not warnings.messages
            await db.transaction(lambda _: stock.put("tea", 3))

    asyncio.run(main())
    assert len(warnings.messages) == 1


@pytest.mark.parametrize("call", [("put", "tea", 1), ("add", 1), ("update", "tea", str), ("delete", "tea")])
def test_a_transaction_with_a_write_that_was_not_awaited_writes_nothing(cluster, call):
    forgotten = []

    async def checkout(_, tx):
        forgotten.append(getattr(tx.bucket("stock"), call[0])(*call[1:]))
        await tx.bucket("orders").put("1", "tea")

    with pytest.raises(quorate.CallerError):
        run_transaction(cluster, checkout)
    forgotten[0].close()
    assert not cluster.sent(b"KV.TRANSACT")


def test_a_transaction_commits_writes_that_it_has_gathered(cluster):
    run_transaction(cluster, lambda _, tx: asyncio.gather(tx.bucket("a").put("k", 1), tx.bucket("b").add(2)))
    (sent,) = cluster.sent(b"KV.TRANSACT")
    assert sent.count(b"PUT") == 2


def test_the_synchronous_client_refuses_a_transaction_that_is_a_coroutine(cluster):
    async def checkout():
        raise AssertionError

    coroutine = checkout()
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db, pytest.raises(quorate.CallerError):
        db.transaction(lambda _: coroutine)
    coroutine.close()


@pytest.mark.parametrize("kind", ["counter", "map", "set", "sorted_set"])
def test_a_handle_that_is_taken_for_its_contents_is_logged(cluster, warnings, kind):
    async def test_truth():
        async with quorate.aio.connect(cluster.seeds, timeout_ms=20_000) as db:
            return bool(getattr(db.bucket("shop"), kind)("empty"))

    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db:
        handle = getattr(db.bucket("shop"), kind)("empty")
        assert handle in {handle} and handle not in (None, "empty") and not warnings.messages
        assert handle not in (0, {}, set())
    assert len(warnings.messages) == 1
    assert asyncio.run(test_truth()) and len(warnings.messages) == 2
