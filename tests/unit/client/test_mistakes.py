"""The usual mistakes with values and transactions work or are refused."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from copy import deepcopy
from datetime import timedelta
from itertools import pairwise

import pytest

import quorate
import quorate.aio
from quorate.client.values import Got, Merging
from tests.support.protocols.client_fakes import FakeCluster, encode_array, get_reply


@pytest.fixture
def cluster():
    with FakeCluster(1) as cluster:
        cluster.nodes[0].script = lambda arguments: b"+OK\r\n" if arguments[0] == b"KV.TRANSACT" else None
        cluster.buckets["stock"] = {"conflicts": "none"}
        yield cluster


def run_transaction(cluster, function):
    async def main():
        async with quorate.aio.connect(cluster.seeds, timeout_ms=20_000) as db:
            return await db.transaction(lambda tx: function(db, tx))

    return asyncio.run(main())


def checked_keys(transact):
    return [name for verb, name in pairwise(transact) if verb == b"IF"]


def test_a_change_of_a_value_or_sibling_stays():
    got = Got("", [[b'{"tea": 1}', b"application/json", 0, 0]])
    got.value["milk"] = 2
    got.siblings[0].value["eggs"] = 3
    assert (got.value, got.siblings[0].value) == ({"tea": 1, "milk": 2}, {"tea": 1, "eggs": 3})
    assert deepcopy(got).value == {"tea": 1}


def test_a_merge_function_that_changes_its_argument_leaves_the_siblings_alone():
    rows = [[data, b"application/json", 0, 0] for data in (b"[1]", b"[2]")]
    got = Got("", rows, Merging(None, list.__iadd__))
    assert got.value is got.value
    assert (got.value, [one.value for one in got.siblings]) == ([1, 2], [[1], [2]])


NO_TIME_CALLS = [
    lambda db: db.bucket("stock").expire("tea", 0),
    lambda db: db.bucket("stock").expire("tea", timedelta(0)),
    lambda db: db.bucket("stock").put("tea", 1, ttl=timedelta(0)),
    lambda db: db.bucket("stock").add(1, ttl=timedelta(0)),
    lambda db: db.bucket("stock").put_many({"tea": 1}, ttl=timedelta(0)),
    lambda db: db.bucket("stock").update("tea", str, ttl=timedelta(0)),
    lambda db: db.bucket("stock").configure(ttl=timedelta(0)),
    lambda db: db.transaction(lambda tx: tx.bucket("stock").put("tea", 1, ttl=timedelta(0))),
]
WRITES = [
    lambda stock: stock.put("tea", 1),
    lambda stock: stock.update("tea", str),
    lambda stock: stock.delete_many(["tea"]),
    lambda stock: stock.counter("tea").increment(),
    lambda stock: stock.expire("tea", 1),
]


def sent_writes(cluster):
    verbs = (b"KV.PUT", b"KV.DEL", b"INCRBY", b"EXPIRE", b"PERSIST")
    transactions = [one for one in cluster.sent(b"KV.TRANSACT") if b"PUT" in one]
    return [one for verb in verbs for one in cluster.sent(verb)] + transactions


def test_a_lifetime_that_has_run_out_does_not_mean_for_ever(cluster):
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db:
        for call in NO_TIME_CALLS:
            with pytest.raises(quorate.CallerError):
                call(db)
    assert not sent_writes(cluster) and "ttl" not in cluster.buckets["stock"]


@pytest.mark.parametrize("write", WRITES)
def test_a_write_that_bypasses_its_transaction_is_refused(cluster, write):
    with (
        quorate.connect(cluster.seeds, timeout_ms=20_000) as db,
        pytest.raises(quorate.CallerError, match=r"tx\.bucket"),
    ):
        db.transaction(lambda tx: (tx.bucket("stock").put("milk", 1), write(db.bucket("stock"))))
    with pytest.raises(quorate.CallerError, match=r"tx\.bucket"):
        run_transaction(cluster, lambda db, _: write(db.bucket("stock")))
    assert not sent_writes(cluster)


@pytest.mark.parametrize(
    "read",
    [lambda stock: stock.get("tea"), lambda stock: stock.get_many([b"tea"]), lambda stock: stock.counter("tea").get()],
)
def test_a_commit_checks_the_keys_that_were_read_without_tx_if_their_bucket_allows_it(cluster, read):
    cluster.nodes[0].script = lambda arguments: {b"KV.TRANSACT": b"+OK\r\n", b"GET": b"$1\r\n1\r\n"}.get(arguments[0])

    async def buy(db, tx):
        await asyncio.gather(read(db.bucket("stock")), read(db.bucket("always-writable")))
        await db.bucket("stock").get("milk", local=True)
        await tx.bucket("orders").put("1", "tea")

    run_transaction(cluster, buy)
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db, quorate.connect(cluster.seeds, None, 20_000) as other:
        for client in (db, other):
            stock = client.bucket("stock")
            db.transaction(lambda tx, stock=stock: (read(stock), tx.bucket("orders").put("1", "tea")))
    assert list(map(checked_keys, cluster.sent(b"KV.TRANSACT"))) == [[b"stock:tea"], [b"stock:tea"], []]


def test_a_read_without_tx_sees_the_snapshot_of_a_repeated_transaction(cluster):
    conflicts = [encode_array(get_reply("c9", (b"7", "application/json", 1)))]
    cluster.nodes[0].script = lambda arguments: conflicts.pop() if arguments[0] == b"KV.TRANSACT" else None
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db:
        assert db.transaction(lambda _: db.bucket("stock").get("tea").value) == 7


def test_few_queries_check_whether_their_index_finds_any_key(cluster):
    empty = b"*2\r\n$0\r\n\r\n*0\r\n"
    cluster.nodes[0].script = lambda arguments: {b"KV.QUERY": empty, b"KV.KEYS": empty}.get(arguments[0])
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db:
        for _ in range(20):
            assert db.bucket("goods").index("price").page() == ([], "")
    assert len(cluster.sent(b"KV.KEYS")) == 5


def test_a_task_that_a_transaction_has_started_can_write_after_it(cluster):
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

    asyncio.run(main())
    assert len(cluster.sent(b"KV.PUT")) == 1


def test_a_task_that_a_failed_transaction_has_started_cannot_write(cluster):
    async def main():
        async with quorate.aio.connect(cluster.seeds, timeout_ms=20_000) as db:
            tasks = []

            async def start_task_and_fail(_):
                tasks.append(asyncio.create_task(db.bucket("stock").put("tea", 1)))
                raise ValueError

            with pytest.raises(ValueError):
                await db.transaction(start_task_and_fail)
            with pytest.raises(quorate.CallerError, match=r"tx\.bucket"):
                await tasks[0]

    asyncio.run(main())
    assert not sent_writes(cluster)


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
def test_a_handle_cannot_be_taken_for_its_contents(cluster, kind):
    def check(handle, has_size):
        assert handle in {handle} and handle not in (None, "empty")
        for contents in (0, {}, set()):
            with pytest.raises(TypeError):
                _ = handle == contents
        if not has_size:
            with pytest.raises(TypeError):
                bool(handle)

    async def check_asyncio():
        async with quorate.aio.connect(cluster.seeds, timeout_ms=20_000) as db:
            check(getattr(db.bucket("shop"), kind)("empty"), False)

    asyncio.run(check_asyncio())
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db:
        check(getattr(db.bucket("shop"), kind)("empty"), kind != "counter")


GIFT = {"to": "Bob", "tags": ["red", {"size": 1}]}


@pytest.fixture
def cart(cluster):
    data = json.dumps(GIFT).encode()
    replies = {b"HGET": b"$%d\r\n%b\r\n" % (len(data), data), b"HSET": b":0\r\n"}
    cluster.nodes[0].script = lambda arguments: replies.get(arguments[0])
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db:
        yield db.bucket("shop").map("cart")


def test_a_change_inside_a_field_of_a_map_is_refused(cluster, cart):
    with pytest.raises(TypeError):
        cart["gift"]["to"] = "Eve"
    with pytest.raises(TypeError):
        cart["gift"]["tags"] += ["big"]
    with pytest.raises(TypeError):
        cart["gift"]["tags"].append("big")
    with pytest.raises(TypeError):
        del cart["gift"]["tags"][1]["size"]
    assert cart["gift"] == GIFT and not cluster.sent(b"HSET")


def test_a_changed_copy_of_a_field_can_be_assigned(cluster, cart):
    for gift in (cart.get("gift"), deepcopy(cart["gift"])):
        gift["tags"].clear()
        cart["gift"] = gift
    cart["gift"] |= {"tags": []}
    cart["other"] = cart["gift"]
    assert [json.loads(one[-1]) for one in cluster.sent(b"HSET")] == [{"to": "Bob", "tags": []}] * 3 + [GIFT]


def test_another_thread_joins_a_transaction_through_tx(cluster):
    with quorate.connect(cluster.seeds, timeout_ms=20_000) as db, ThreadPoolExecutor(1) as pool:
        db.transaction(lambda tx: pool.submit(tx.bucket("stock").update, "tea", str).result())
    (commit,) = sent_writes(cluster)
    assert checked_keys(commit) == [b"stock:tea"]
