"""A packet of 2 KiB with 60 GETs of one large value made a node hold 60 copies of it.

The limit of one client counted replies only when they were there. Now a value counts as soon as it has been read, and
its client begins no further command while it holds too much.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from quorate.api.resp.server import RespServer
from quorate.core.admission.client_memory import ClientMemory
from quorate.core.limits import KIB
from tests.unit.resp_session import Session, command
from tests.unit.small_cluster import SmallCluster

VALUE = b"v" * (100 * KIB)
GETS = 60
SHARE = 400 * KIB


class Clients:
    """Clients of one node, which has little memory for them."""

    def __init__(self, bytes_max: int, size: int = 3, node: int = 1) -> None:
        self.cluster = SmallCluster(size=size)
        self.ports = self.cluster.ports[node]
        self.memory = ClientMemory(self.ports, bytes_max, SHARE)
        self.cluster.nodes[node].load.memory = self.memory
        self.server = RespServer(self.cluster.nodes[node], self.ports, self.ports, memory=self.memory)
        self.peak_bytes = 0

    def connect(self) -> Session:
        return Session(server=self.server)

    def ask(self, *arguments: bytes | str | int) -> object:
        """The reply to one command of a client of its own."""
        session = self.connect()
        session.connection.data_received(command(*arguments))
        self.run_until(lambda: bool(session.transport.written))
        [reply] = session.replies()
        session.connection.connection_lost(None)
        return reply

    def run_until(self, condition: Callable[[], bool]) -> None:
        for _ in range(10_000):
            if condition():
                return
            self.cluster.world.run(1)
            self.peak_bytes = max(self.peak_bytes, self.memory.held_bytes + self.memory.reading_bytes)
        raise AssertionError("it never came to that")


@pytest.mark.parametrize("name", ["GET", "KV.GET", "MGET"])
def test_a_client_begins_only_gets_whose_values_fit(name: str) -> None:
    clients = Clients(bytes_max=10 * SHARE)
    assert clients.ask("SET", "big", VALUE) == b"OK"
    greedy = clients.connect()
    greedy.connection.data_received(command(name, "big") * GETS)
    assert len(greedy.connection.pending) <= SHARE // len(VALUE) + 1
    replies: list[object] = []

    def all_there() -> bool:
        replies.extend(greedy.replies())
        return len(replies) == GETS

    clients.run_until(all_there)
    assert clients.peak_bytes <= 2 * (SHARE + len(VALUE)), "each as the record that was read, and as its reply"
    assert clients.memory.reading_bytes == clients.memory.held_bytes == 0


def test_a_client_that_does_not_read_leaves_room_for_others() -> None:
    clients = Clients(bytes_max=10 * SHARE)
    assert clients.ask("SET", "big", VALUE) == b"OK"
    greedy = clients.connect()
    greedy.connection.data_received(command("GET", "big") * GETS)
    greedy.transport.taken = False
    greedy.connection.pause_writing()
    clients.run_until(lambda: not greedy.connection.pending)
    assert len(VALUE) < clients.memory.held_bytes <= SHARE + 2 * len(VALUE)
    assert clients.ask("GET", "big") == VALUE


def test_values_from_another_node_are_bounded_when_they_arrive() -> None:
    """Their size is not known before. The client that asked for too many of them is cut off, and no other."""
    clients = Clients(bytes_max=10 * SHARE, size=5)
    keys = [f"k{i}" for i in range(200)]
    node = clients.cluster.nodes[1]
    far = [
        k
        for k in keys
        if not node.coordinator.place(node.view.bucket(b"default"), b"default", k.encode())[1].coordinates
    ]
    for key in far:
        assert clients.ask("SET", key, VALUE) == b"OK"
    greedy = clients.connect()
    greedy.connection.data_received(b"".join(command("GET", key) for key in far))
    assert len(far) * len(VALUE) > clients.memory.bytes_max
    greedy.transport.taken = False
    greedy.connection.pause_writing()
    clients.run_until(lambda: greedy.transport.closed)
    greedy.connection.connection_lost(None)
    assert clients.peak_bytes <= clients.memory.bytes_max
    assert clients.memory.held_bytes == 0
    assert clients.ask("GET", far[0]) == VALUE
