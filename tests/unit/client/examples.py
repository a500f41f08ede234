"""Rings, routers and connections for the tests of the Python clients."""

import asyncio
from typing import Any

from quorate.base.members import Member
from quorate.client.connections.streams import Connection, StreamNode, Traffic
from quorate.client.policy.routing import Node, Router
from quorate.dynamo.ring.ring import Ring


def ring_of(numbers: list[int], version: int = 1, partitions: int = 16, cluster_id: str = "c" * 32) -> Ring:
    """Return a ring of the members with these numbers, which own the partitions in turn."""
    members = [Member(n, f"{n:032x}", f"n{n}", f"h{n}", "z", 1, "", f"127.0.0.1:{7400 + n}", "") for n in numbers]
    owners = [numbers[(partition * 7) % len(numbers)] for partition in range(partitions)]
    return Ring(cluster_id, version, members, owners)


def router_of(ring: Ring) -> Router[Node]:
    router: Router[Node] = Router(Node)
    router.install(ring)
    return router


class FakeTransport(asyncio.Transport):
    def __init__(self) -> None:
        super().__init__()
        self.writes: list[bytes] = []
        self.aborted = False

    def write(self, data: Any) -> None:
        self.writes.append(bytes(data))

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def abort(self) -> None:
        self.aborted = True


def make_fake_connection(traffic: Traffic) -> tuple[Connection, FakeTransport]:
    node = StreamNode("127.0.0.1:1")
    connection, transport = Connection(node, traffic), FakeTransport()
    connection.connection_made(transport)
    node.connections.append(connection)
    return connection, transport


async def finish_loop_turn() -> None:
    """Let everything run that is due in this turn of the loop."""
    await asyncio.sleep(0)
