"""Lists and streams of the Python clients, on real nodes."""

import asyncio
import math
import os
import signal
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest
from redis import Redis

import quorate
import quorate.aio
from quorate import CallerError, Forbidden, WrongType
from quorate.base.limits import CALLS_IN_FLIGHT_MAX, SOCKETS_PER_NODE_MAX
from quorate.client import asynchronous_queues
from quorate.client.calls import exclusive_streams
from tests.support.processes.cluster import EVENT_TIMEOUT_S, PATIENT_TIMEOUT_MS
from tests.support.processes.local_clusters import three_nodes
from tests.support.protocols.client_flavours import connected_client

pytestmark = pytest.mark.integration


@dataclass
class Job:
    name: str


@pytest.fixture(scope="module")
def nodes() -> Iterator[quorate.LocalCluster]:
    with three_nodes(as_redis=True) as cluster:
        yield cluster


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


@pytest.fixture
def redis(nodes: quorate.LocalCluster) -> Iterator[Redis]:
    with Redis.from_url(nodes.redis_url) as client:
        yield client


@pytest.fixture(params=["sync", "async"])
def with_client(request: pytest.FixtureRequest, nodes: quorate.LocalCluster) -> Callable[..., None]:
    async def main(scenario: Callable[[Any], Any]) -> None:
        async with connected_client(request.param, nodes.address, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            await scenario(db)

    return lambda scenario: asyncio.run(main(scenario))


async def wait_for_blocked(redis: Redis, count: int) -> None:
    async with asyncio.timeout(EVENT_TIMEOUT_S):
        while sum("b" in one["flags"] for one in redis.client_list()) != count:  # noqa: ASYNC110 - no event tells it
            await asyncio.sleep(0.01)


def test_a_list_keeps_the_order_and_types_of_its_values(with_client, name, redis) -> None:
    async def scenario(db: Any) -> None:
        queue, other = db.bucket(name).list("q"), db.bucket(name + "2").list("q")
        assert await queue.pop() is await queue.move(other) is None
        assert await queue.push("text", "3", 0, {"a": [1]}, "x" * 50_000) == 5
        assert await queue.push(None, front=True) == await queue.push() == 6
        assert redis.lrange(f"{name}:q", 1, 3) == [b"text", b'"3"', b"0"]
        assert (await queue.range(1, 4), await queue.range(0, 0)) == (["text", "3", 0], [])
        assert (item := await queue.pop()) and item.value is None
        assert (await queue.pop(1, back=True)).value == "x" * 50_000
        assert (await queue.move(other)).value == "text"
        assert (await queue.move(other, 1, back=True, front=True)).value == {"a": [1]}
        assert (await queue.remove("3"), await queue.remove(3), await queue.size()) == (True, False, 1)
        assert await other.all() == [{"a": [1]}, "text"]

    with_client(scenario)


def test_a_value_of_another_type_stays_readable_and_removable_after_it_is_taken(with_client, name, redis) -> None:
    async def scenario(db: Any) -> None:
        jobs = db.bucket(name, type=Job)
        waiting, working = jobs.list("waiting"), jobs.list("working")
        with pytest.raises(CallerError):
            await waiting.push(Job("fits"), "text")
        redis.rpush(f"{name}:waiting", "[1]", '{"newer": 1, "name": "a"}')
        unfit = await waiting.pop()
        with pytest.raises(WrongType):
            _ = unfit.value
        assert unfit.data == b"[1]"
        job = await waiting.move(working)
        assert job.value == Job("a") and await working.remove(job)

    with_client(scenario)


def test_waiting_calls_outlast_the_time_limit_and_are_woken_by_a_push(nodes, name, redis, monkeypatch) -> None:
    monkeypatch.setattr(asynchronous_queues, "_BLOCK_MS_MAX", 300)

    async def scenario(flavour: str) -> None:
        async with connected_client(flavour, nodes.address, timeout_ms=2_000) as db:
            bucket = db.bucket(name + flavour)
            queue, stream = bucket.list("q"), bucket.stream("s")
            await stream.add("old")
            await (group := stream.group("g")).create("now")
            pops = [queue.pop(math.inf), bucket.list("m").move(bucket.list("to"), 60)]
            waiting = asyncio.gather(*pops, stream.read("now", timeout=60), group.read("c", timeout=60))
            assert await bucket.list("empty").pop(timedelta(seconds=2.5)) is None
            await asyncio.gather(queue.push(1), bucket.list("m").push(2), stream.add(3))
            popped, moved, [read], [delivered] = await waiting
            assert [one.value for one in (popped, moved, read, delivered)] == [1, 2, 3, 3]

    async def main() -> None:
        await asyncio.gather(scenario("sync"), scenario("async"))

    with asyncio.Runner() as runner:
        runner.get_loop().set_default_executor(ThreadPoolExecutor(16))
        runner.run(main())


def test_more_waiting_pops_than_connections_delay_no_other_call(nodes, name, redis) -> None:
    count = SOCKETS_PER_NODE_MAX + 4
    queue = nodes.client.bucket(name).list("q")
    with ThreadPoolExecutor(count) as threads:
        pops = [threads.submit(queue.pop, EVENT_TIMEOUT_S) for _ in range(count)]
        asyncio.run(wait_for_blocked(redis, count))
        queue.push(*range(count))
        assert sorted(pop.result().value for pop in pops) == list(range(count))


@pytest.mark.parametrize("timeout", [0, EVENT_TIMEOUT_S])
def test_a_burst_of_pops_takes_each_item_once(nodes, name, timeout) -> None:
    count = CALLS_IN_FLIGHT_MAX + 44

    async def main() -> None:
        async with quorate.aio.connect(nodes.address, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            queue = db.bucket(name).list("q")
            if not timeout:
                await queue.push(*range(count))
            pops = asyncio.gather(*[queue.pop(timeout) for _ in range(count)])
            if timeout:
                await queue.push(*range(count))
            assert sorted(item.value for item in await pops) == list(range(count))

    asyncio.run(main())


@pytest.mark.parametrize("ending", ["cancel", "close"])
def test_an_abandoned_pop_takes_nothing(nodes, name, redis, ending) -> None:
    async def main() -> None:
        async with quorate.aio.connect(nodes.address, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            pop = asyncio.create_task(db.bucket(name).list("q").pop(math.inf))
            await wait_for_blocked(redis, 1)
            if ending == "cancel":
                pop.cancel()
            else:
                await db.close()
            await asyncio.gather(pop, return_exceptions=True)
            await asyncio.sleep(0)  # The event loop closes the socket.
            redis.rpush(f"{name}:q", "job")
            assert redis.blpop([f"{name}:q"], EVENT_TIMEOUT_S)[1] == b"job"

    asyncio.run(main())


def push_until_taken(redis: Redis, key: str) -> None:
    """Push two items, and hold up the caller's thread until the node has sent one to the pop that waits."""
    redis.rpush(key, "a", "b")
    deadline_s = time.monotonic() + EVENT_TIMEOUT_S
    while redis.llen(key) == 2 or any("b" in one["flags"] for one in redis.client_list()):
        assert time.monotonic() < deadline_s


@pytest.mark.parametrize("back", [False, True])
@pytest.mark.parametrize("cancellations", [1, 2])
def test_a_pop_that_is_cancelled_while_its_item_is_under_way_puts_it_back(
    nodes, name, redis, back, cancellations
) -> None:
    async def main() -> None:
        async with quorate.aio.connect(nodes.address, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            pop = asyncio.create_task(db.bucket(name).list("q").pop(math.inf, back=back))
            await wait_for_blocked(redis, 1)
            push_until_taken(redis, f"{name}:q")
            pop.cancel()
            if cancellations == 2:  # AnyIO cancels each further wait too.
                await asyncio.sleep(0)
                pop.cancel()
        await asyncio.wait([pop])
        assert pop.cancelled()

    asyncio.run(main())
    assert redis.lrange(f"{name}:q", 0, -1) == [b"a", b"b"]


def test_a_pop_that_is_interrupted_while_its_item_is_under_way_puts_it_back(nodes, name, redis) -> None:
    def interrupt(*_: object) -> None:
        push_until_taken(redis, f"{name}:q")
        raise KeyboardInterrupt

    interrupt_waiting_pop(nodes.client.bucket(name).list("q"), redis, interrupt)
    assert redis.lrange(f"{name}:q", 0, -1) == [b"a", b"b"]


def test_an_interrupted_pop_ends_although_a_child_process_holds_its_socket(nodes, name, redis, monkeypatch) -> None:
    monkeypatch.setattr(asynchronous_queues, "_BLOCK_MS_MAX", 600_000)

    def interrupt(*_: object) -> None:
        inherited = [one.fileno() for node in db._calls._session.exclusive._lent for one in node._sockets]
        children.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=inherited))
        raise KeyboardInterrupt

    with nodes.connect() as db, ExitStack() as children:
        interrupt_waiting_pop(db.bucket(name).list("q"), redis, interrupt)
        asyncio.run(wait_for_blocked(redis, 0))


def interrupt_waiting_pop(queue: Any, redis: Redis, handler: Callable[..., None]) -> None:
    def send_signal() -> None:
        asyncio.run(wait_for_blocked(redis, 1))
        os.kill(os.getpid(), signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, handler)
    try:
        with ThreadPoolExecutor(1) as thread, pytest.raises(KeyboardInterrupt):
            thread.submit(send_signal)
            queue.pop(EVENT_TIMEOUT_S)
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_pops_beyond_the_limit_of_waiting_calls_keep_their_timeouts(nodes, name, redis, monkeypatch) -> None:
    monkeypatch.setattr(exclusive_streams, "BLOCKED_CALLS_MAX", 1)
    monkeypatch.setattr(asynchronous_queues, "_BLOCK_MS_MAX", 600_000)
    monkeypatch.setattr(asynchronous_queues, "_POLL_INTERVAL_S", 0.02)

    async def main() -> None:
        async with quorate.aio.connect(nodes.address, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            idle, busy = db.bucket(name).list("idle"), db.bucket(name).list("busy")
            first = asyncio.create_task(idle.pop(math.inf))
            await wait_for_blocked(redis, 1)
            second = asyncio.create_task(busy.pop(math.inf))
            async with asyncio.timeout(EVENT_TIMEOUT_S):
                assert await busy.pop(0.05) is None
                await asyncio.gather(busy.push("job"), second)
            await idle.push("end")
            assert ((await first).value, second.result().value) == ("end", "job")

    asyncio.run(main())


def test_a_stream_is_read_from_an_id_and_trimmed(with_client, name, redis) -> None:
    async def scenario(db: Any) -> None:
        stream = db.bucket(name, type=Job).stream("s")
        assert await stream.read() == await stream.read("now") == []
        ids = [await stream.add(Job(text), max_size=3) for text in ("a", "b", "c", "d" * 50_000)]
        assert [(one.id, one.value) for one in await stream.read(limit=2)] == [(ids[1], Job("b")), (ids[2], Job("c"))]
        redis.xadd(f"{name}:s", {"name": "from Redis"})
        [foreign] = await stream.read(ids[3])
        assert foreign.value == Job("from Redis")
        await stream.remove(foreign, ids[3])
        assert (await stream.trim(1), await stream.size()) == (1, 1)

    with_client(scenario)


def test_a_group_delivers_each_entry_once_until_it_is_claimed(with_client, name) -> None:
    async def scenario(db: Any) -> None:
        stream = db.bucket(name).stream("s")
        group = stream.group("g")
        with pytest.raises(CallerError):
            await group.read("ann")
        await group.create()
        for number in range(3):
            await stream.add(number)
        first, second = await group.read("ann", 2)
        await group.create()
        assert [one.value for one in await group.read("bob", 5)] == [2]
        await group.ack(first)
        assert await group.pending() == {"ann": 1, "bob": 1}
        assert await group.read("bob") == await group.claim("bob", timedelta(hours=1)) == []
        assert [one.id for one in await group.claim("bob", 0, limit=1)] == [second.id]
        assert await group.pending() == {"bob": 2}
        await group.drop()
        with pytest.raises(CallerError):
            await group.pending()

    with_client(scenario)


def test_wrong_arguments_and_types_are_refused(with_client, name) -> None:
    async def scenario(db: Any) -> None:
        bucket = db.bucket(name)
        queue, stream = bucket.list("q"), bucket.stream("s")
        await queue.push(1)
        await stream.add(1)
        mistakes = [queue.pop(-1), queue.pop(None), queue.pop(math.nan), queue.move("other"), queue.push(b"bytes")]
        mistakes += [stream.read("$"), stream.read(limit=0), stream.add(1, max_size=0), stream.remove(1)]
        for mistake in mistakes:
            with pytest.raises(CallerError):
                await mistake
        for call in (queue.move(bucket.list("s")), bucket.list("s").pop(1)):
            with pytest.raises(WrongType, match=r"bucket\.stream\('s'\)"):
                await call
        assert await queue.all() == [1]

    with_client(scenario)


def test_a_transaction_pushes_after_its_other_writes_or_not_at_all(nodes, name) -> None:
    db = nodes.client
    bucket = db.bucket(name)
    bucket.list("q").push("replaced")
    bucket.list("expiring").push(0)
    bucket.expire("expiring", 1_000)

    def fill(tx: quorate.Transaction) -> None:
        inside = tx.bucket(name)
        inside.list("q").push("dropped")
        inside.delete("q")
        inside.list("q").push(1, 2)
        inside.list("q").push(0, front=True)
        inside.list("expiring").push(1)
        for number in range(3):
            inside.stream("s").add(number, max_size=2)
        inside.put("order", 1)
        for call in (lambda: inside.get("q"), lambda: inside.put("q", 1), bucket.list("q").pop):
            with pytest.raises(CallerError):
                call()

    def fail(tx: quorate.Transaction, key: str) -> None:
        tx.bucket(name).put("order", 2)
        tx.bucket(name).list("q").push(3)
        tx.bucket(name).list(key).push(3)

    db.transaction(fill)
    with pytest.raises(WrongType):
        db.transaction(lambda tx: fail(tx, "s"))
    with pytest.raises(ZeroDivisionError):
        db.transaction(lambda tx: (fail(tx, "q"), 1 / 0))
    assert (list(bucket.list("q")), bucket.get("order").value) == ([0, 1, 2], 1)
    assert [one.value for one in bucket.stream("s").read()] == [1, 2]
    assert len(bucket.list("expiring")) == 2 and 0 < bucket.ttl("expiring") <= 1_000


def test_an_asynchronous_transaction_pushes_once_after_a_conflict_and_wakes_a_pop(nodes, name, redis) -> None:
    runs = []

    async def place(tx: quorate.aio.Transaction) -> None:
        runs.append((await tx.bucket(name).get("stock")).value)
        if len(runs) == 1:
            redis.set(f"{name}:stock", 1)
        await tx.bucket(name, type=Job).list("q").push(Job(f"run {len(runs)}"))

    async def forget_to_await(tx: quorate.aio.Transaction) -> None:
        runs.append(tx.bucket(name).list("q").push(1))

    async def main() -> None:
        async with quorate.aio.connect(nodes.address, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            queue = db.bucket(name, type=Job).list("q")
            pop = asyncio.create_task(queue.pop(EVENT_TIMEOUT_S))
            await wait_for_blocked(redis, 1)
            await db.transaction(place)
            assert ((await pop).value, await queue.size()) == (Job("run 2"), 0)
            with pytest.raises(CallerError):
                await db.transaction(forget_to_await)
            runs[-1].close()

    asyncio.run(main())


def queue_writes(db: quorate.Client, name: str) -> list[Callable[[], object]]:
    queue, stream = db.bucket(name).list("q"), db.bucket(name).stream("s")
    return [
        lambda: queue.push(1),
        lambda: stream.add(1),
        lambda: db.transaction(lambda tx: tx.bucket(name).list("q").push(1)),
        lambda: db.transaction(lambda tx: tx.bucket(name).stream("s").add(1)),
        queue.pop,
        lambda: queue.pop(1),
        lambda: queue.move(queue, 1),
        stream.group("g").create,
        lambda: stream.group("g").read("c", timeout=1),
    ]


def test_an_always_writable_bucket_refuses_queues_and_names_the_remedy(nodes, name) -> None:
    nodes.client.bucket(name).configure(conflicts="siblings")
    for write in queue_writes(nodes.client, name):
        with pytest.raises(CallerError, match=f"quorate bucket set {name} conflicts=none"):
            write()


def test_queues_follow_the_rights_of_their_buckets(nodes, name) -> None:
    nodes.add_user("reader", read=[name], write=[name + "2"])
    nodes.client.bucket(name).list("q").push(1)
    db = nodes.connect(user="reader")
    for write in queue_writes(db, name):
        with pytest.raises(Forbidden):
            write()
    assert db.bucket(name).list("q").all() == [1]
    for write in queue_writes(db, name + "2"):
        write()


def test_a_push_in_a_transaction_follows_the_properties_of_its_bucket(nodes, name) -> None:
    bucket = nodes.client.bucket(name)
    bucket.configure(ttl=1_000)
    pushes = queue_writes(nodes.client, name)[2:4]
    for push in pushes:
        push()
    assert 0 < bucket.ttl("q") <= 1_000 and 0 < bucket.ttl("s") <= 1_000
    bucket.configure(read_only=True)
    for push in pushes:
        with pytest.raises(CallerError, match="read-only"):
            push()


@pytest.mark.slow
@pytest.mark.parametrize("flavour", ["sync", "async"])
def test_a_waiting_move_outlasts_a_rolling_restart(make_cluster, flavour) -> None:
    cluster = make_cluster(patient=True)

    async def main() -> None:
        async with connected_client(flavour, cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            await (bucket := db.bucket("jobs")).configure(conflicts="none")
            move = asyncio.create_task(bucket.list("waiting").move(bucket.list("working"), math.inf))
            try:
                for number in (1, 2, 3):
                    await asyncio.to_thread(cluster.node(number).terminate)
                    await asyncio.to_thread(cluster.restart, number)
                assert not move.done(), move.exception()
            finally:
                await bucket.list("waiting").push("job")
            assert (await move).value == "job"

    asyncio.run(main())
