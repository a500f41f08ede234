"""An earlier attempt at a write replaced a later write.

A node stood still for 0.3 s. The client gave its put up after 125 ms, retried it through another node, and deleted the
key. When the first node woke up it read the put from its socket and carried it out, and the key was there again. Now a
node does not begin a write that its client has given up.
"""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

import quorate.aio
from quorate.cli.connections.link import Link
from quorate.client.wire.commands import cluster_command, delete_command, operation_id, put_command
from quorate.client.wire.protocol import Command
from tests.conftest import Cluster
from tests.regressions.test_pipelined_commands_overtake import Client
from tests.unit.small_cluster import SmallCluster

ATTEMPT_MS = 125
KEYS = [f"k{number}" for number in range(60)]


def put(value: bytes) -> Command:
    return put_command(b"b", "k", value, operation_id(), None, None, None, None, None, False)


@pytest.mark.parametrize(
    ("later", "left"), [(delete_command(b"b", "k", operation_id(), None, None, False), []), (put(b"new"), [b"new"])]
)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_an_attempt_that_was_given_up_is_not_begun(conflicts: str, later: Command, left: list[bytes]) -> None:
    cluster = SmallCluster()
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"conflicts": conflicts}, reply))
    clock = cluster.ports[3]
    nodes = [Client(cluster, number).session for number in (1, 2)]

    def answer(node: int, payload: bytes) -> Any:
        nodes[node].connection.data_received(payload)
        cluster.world.run(20)
        return nodes[node].replies()[0]

    for node in (0, 1):
        answer(node, cluster_command().payload(ATTEMPT_MS, clock.monotonic_ms()))
    earlier = put(b"old")
    unread = earlier.payload(ATTEMPT_MS, clock.monotonic_ms())
    cluster.world.run(ATTEMPT_MS)
    for command in (earlier, later):
        assert command.accepts(answer(1, command.payload(ATTEMPT_MS, clock.monotonic_ms())))
    assert str(answer(0, unread)).startswith("LATE not done")
    assert cluster.values(3, b"k", r=3) == left


@pytest.mark.integration
def test_deleted_keys_stay_deleted_when_a_node_that_stood_still_goes_on(shared_cluster: Cluster) -> None:
    async def main() -> None:
        async with quorate.aio.connect(",".join(shared_cluster.addresses)) as db:
            bucket = db.bucket("b")

            async def each(call: Any, **named: Any) -> list[Any]:
                return await asyncio.gather(*(call(key, **named) for key in KEYS))

            await each(bucket.put, value=0)
            router = db._calls._session.router
            favourite = router.pick(tuple(router.nodes.values()))
            assert favourite is not None
            process = shared_cluster.node(shared_cluster.addresses.index(favourite.address) + 1)
            process.stop()
            try:
                await each(bucket.put, value=1)
                assert favourite.in_flight > 0, "it owes answers to attempts that were given up"
                await each(bucket.delete)
            finally:
                process.cont()
            with Link(favourite.address) as link:
                link.document("KV.STATUS")  # It has read what it was sent before.
            assert [found.value for found in await each(bucket.get, r=3)] == [None] * len(KEYS)

    asyncio.run(main())
