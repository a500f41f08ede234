"""What the clients' queues send again after a failure, and what they do not."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

import quorate
from tests.support.protocols.client_fakes import CLOSE_CONNECTION, NEVER_REPLY, FakeCluster
from tests.support.protocols.client_flavours import LONG_TIMEOUT_MS, connected_client

type Call = Callable[[Any], Awaitable[Any]]

ENTRY = b"*1\r\n*2\r\n$1\r\ns\r\n*1\r\n*2\r\n$3\r\n1-0\r\n*2\r\n$5\r\nvalue\r\n$1\r\n1\r\n"
UNSAFE: dict[bytes, tuple[Call, bytes]] = {
    b"RPUSH": (lambda bucket: bucket.list("q").push(1), b":1\r\n"),
    b"LPOP": (lambda bucket: bucket.list("q").pop(), b"$1\r\n1\r\n"),
    b"BLMOVE": (lambda bucket: bucket.list("q").move(bucket.list("to"), 60), b"$1\r\n1\r\n"),
    b"XREADGROUP": (lambda bucket: bucket.stream("s").group("g").read("c", timeout=60), ENTRY),
}
SAFE: dict[bytes, tuple[Call, bytes]] = {
    b"XACK": (lambda bucket: bucket.stream("s").group("g").ack("1-0"), b":0\r\n"),
    b"XGROUP": (
        lambda bucket: bucket.stream("s").group("g").create(),
        b"-BUSYGROUP Consumer Group name already exists\r\n",
    ),
    b"XREAD": (lambda bucket: bucket.stream("s").read(timeout=60), ENTRY),
}
each_client = pytest.mark.parametrize("flavour", ["sync", "async"])


@pytest.fixture
def fake() -> Iterator[FakeCluster]:
    with FakeCluster(3) as cluster:
        yield cluster


def run_call(fake: FakeCluster, flavour: str, call: Call, verb: bytes, replies: list[object], **options: Any) -> Any:
    for node in fake.nodes:
        node.script = lambda arguments: replies.pop(0) if arguments[0] == verb else None

    async def main() -> Any:
        async with connected_client(flavour, fake.seeds, **{"timeout_ms": LONG_TIMEOUT_MS} | options) as db:
            return await call(db.bucket("b"))

    return asyncio.run(main())


@each_client
@pytest.mark.parametrize("verb", UNSAFE)
def test_a_push_or_pop_is_repeated_only_if_it_was_not_done(fake: FakeCluster, flavour: str, verb: bytes) -> None:
    call, reply = UNSAFE[verb]
    assert run_call(fake, flavour, call, verb, [b"-UNAVAILABLE no majority\r\n", reply])
    with pytest.raises(quorate.OutcomeUnknown) as raised:
        run_call(fake, flavour, call, verb, [CLOSE_CONNECTION, reply])
    assert raised.value.repeat is None and len(fake.sent(verb)) == 3


@each_client
@pytest.mark.parametrize("verb", SAFE)
def test_a_call_that_names_its_entry_or_group_is_repeated(fake: FakeCluster, flavour: str, verb: bytes) -> None:
    call, reply = SAFE[verb]
    run_call(fake, flavour, call, verb, [CLOSE_CONNECTION, reply])
    assert len(fake.sent(verb)) == 2


@each_client
@pytest.mark.extended
def test_a_pop_gives_up_on_a_silent_node_after_its_wait_and_its_time_limit(fake: FakeCluster, flavour: str) -> None:
    with pytest.raises(quorate.OutcomeUnknown):
        run_call(fake, flavour, lambda bucket: bucket.list("q").pop(0.1), b"BLPOP", [NEVER_REPLY], timeout_ms=2_000)


def test_a_push_in_a_transaction_is_refused_before_the_upgrade_is_finished(fake: FakeCluster) -> None:
    with quorate.connect(fake.seeds) as db, pytest.raises(quorate.CallerError, match="feature level"):
        db.transaction(lambda tx: tx.bucket("b").list("q").push(1))
    assert not fake.sent(b"KV.TRANSACT")
