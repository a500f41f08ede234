"""A write that is never retried uses its whole time limit. Then its connection is reset, and its node is avoided."""

import asyncio
import socket
from time import monotonic
from typing import Any

import pytest

import quorate.aio
from quorate import OutcomeUnknown
from quorate.base.limits import COMMAND_WAIT_MS_MAX
from quorate.client.connections.reset import reset_on_close
from tests.support.protocols.client_fakes import NEVER_REPLY, FakeCluster, FakeNode
from tests.support.protocols.client_flavours import LONG_TIMEOUT_MS, ThreadProxy, connected_client

TIMEOUT_MS = 400
WRITES = (b"INCRBY", b"SADD")


def freeze_at_first_write(cluster: FakeCluster) -> list[FakeNode]:
    """The first node that gets a write never answers again. Returns a list that will hold that node."""
    frozen: list[FakeNode] = []
    for node in cluster.nodes:

        def script(arguments: list[bytes], node: FakeNode = node) -> object:
            if arguments[0] in WRITES and not frozen:
                frozen.append(node)
            if node in frozen:
                return NEVER_REPLY
            return b":1\r\n" if arguments[0] in WRITES else None

        node.script = script
    return frozen


async def write(db: Any, kind: str) -> int:
    def call(client: Any) -> Any:
        bucket = client.bucket("b")
        members = ["a"] if kind == "set" else map(str, range(10_000))
        return bucket.counter("k").increment() if kind == "counter" else bucket.set("k").add(*members)

    return await (asyncio.to_thread(call, db.target) if isinstance(db, ThreadProxy) else call(db))


async def wait_for_a_closed_connection(node: FakeNode) -> None:
    async with asyncio.timeout(1):
        while not any(session.is_closing() for session in node.sessions):  # noqa: ASYNC110 - another thread closes it
            await asyncio.sleep(0)


@pytest.mark.parametrize("flavour", ["sync", "async"])
@pytest.mark.parametrize("kind", ["counter", "set"])
def test_an_unanswered_write_uses_its_whole_time_limit_and_the_next_avoids_its_node(flavour: str, kind: str) -> None:
    async def main(cluster: FakeCluster) -> None:
        async with connected_client(flavour, cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
            frozen = freeze_at_first_write(cluster)
            began = monotonic()
            with pytest.raises(OutcomeUnknown):
                await write(db, kind)
            assert monotonic() - began > 0.95 * TIMEOUT_MS / 1000
            await wait_for_a_closed_connection(frozen[0])
            assert await write(db, kind) == 1
            assert sum(len(frozen[0].sent(verb)) for verb in WRITES) == 1

    with FakeCluster() as cluster:
        asyncio.run(main(cluster))


@pytest.mark.parametrize("flavour", ["sync", "async"])
def test_a_write_that_gets_no_connection_still_has_time_for_another_node(flavour: str) -> None:
    async def main(cluster: FakeCluster) -> None:
        seed = next(node for node in cluster.nodes if node is not cluster.owner(b"b:k"))
        freeze_at_first_write(cluster).append(cluster.owner(b"b:k"))
        async with connected_client(flavour, seed.address) as db:
            assert await write(db, "counter") == 1

    with FakeCluster() as cluster:
        asyncio.run(main(cluster))


@pytest.mark.parametrize("is_connected", [True, False])
def test_a_node_that_outlasts_the_applications_own_timeout_is_avoided(is_connected: bool) -> None:
    async def main(cluster: FakeCluster) -> None:
        owner = cluster.owner(b"b:k")
        seed = next(node for node in cluster.nodes if (node is owner) == is_connected)
        async with quorate.aio.connect(seed.address, timeout_ms=LONG_TIMEOUT_MS) as db:
            freeze_at_first_write(cluster).append(owner)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(write(db, "counter"), TIMEOUT_MS / 1000)
            if is_connected:
                await wait_for_a_closed_connection(owner)
            assert await asyncio.wait_for(write(db, "counter"), 5) == 1

    with FakeCluster() as cluster:
        asyncio.run(main(cluster))


def test_a_reset_discards_what_the_kernel_has_not_delivered() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with socket.create_connection(listener.getsockname()) as client:
            client.setblocking(False)
            client.send(bytes(16 * 2**20))
            reset_on_close(client)
        with listener.accept()[0] as node, pytest.raises(ConnectionResetError):
            while node.recv(2**20):
                pass


@pytest.mark.extended
@pytest.mark.parametrize("flavour", ["sync", "async"])
@pytest.mark.parametrize("kind", ["counter", "large set"])
def test_a_write_without_a_time_limit_waits_for_a_node_that_is_alive(flavour: str, kind: str) -> None:
    def answer_after_a_check(node: FakeNode) -> None:
        waiting: list[Any] = []

        def script(arguments: list[bytes]) -> object:
            if arguments[0] in WRITES:
                waiting.extend(node.sessions)
                return NEVER_REPLY
            if waiting and len(node.sessions) > len(waiting):
                asyncio.get_running_loop().call_later(0.1, waiting[-1].write, b":1\r\n")
                waiting.clear()
            return None

        node.script = script

    async def main(cluster: FakeCluster) -> None:
        async with connected_client(flavour, cluster.seeds) as db:
            answer_after_a_check(cluster.nodes[0])
            assert await write(db, kind) == 1

    with FakeCluster(nodes=1) as cluster:
        asyncio.run(main(cluster))


@pytest.mark.extended
@pytest.mark.parametrize("flavour", ["sync", "async"])
def test_a_write_without_a_time_limit_gives_up_on_a_silent_node(flavour: str) -> None:
    async def main(cluster: FakeCluster) -> None:
        async with connected_client(flavour, cluster.seeds) as db:
            freeze_at_first_write(cluster)
            began = monotonic()
            with pytest.raises(OutcomeUnknown):
                await write(db, "counter")
            assert monotonic() - began < COMMAND_WAIT_MS_MAX / 2_000

    with FakeCluster() as cluster:
        asyncio.run(main(cluster))
