"""No client can use up a node's memory, connections or file descriptors."""

import asyncio
import contextlib
import tracemalloc
from collections.abc import Callable

import pytest
import redis

from quorate.api.resp.server import RespServer
from quorate.base import limits
from quorate.base.admission.client_memory import ClientMemory
from quorate.base.limits import KIB, MIB
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.processes import crowds
from tests.support.processes.cluster import Cluster as RealCluster
from tests.support.processes.crowds import FILES_MAX, open_many_connections
from tests.support.processes.settled import eventually
from tests.support.protocols import http_session
from tests.support.protocols.fake_store import FakeClock
from tests.support.protocols.resp_session import Session, command

# --- Half-sent commands.


VALUE_SIZE_LIMIT = 100 * KIB


@pytest.mark.parametrize("piece", [64 * KIB, 10 * KIB + 1])
def test_a_value_above_the_size_limit_is_discarded_as_it_arrives(piece: int) -> None:
    session = Session(value_bytes_max=VALUE_SIZE_LIMIT)
    refused = command("SET", "k", b"x" * (4 * MIB))
    data = (
        refused
        + command("MSET", "a", 1, "b", b"x" * (VALUE_SIZE_LIMIT + 1), "c", 3)
        + command("SET", "k", b"x" * VALUE_SIZE_LIMIT)
    )
    tracemalloc.start()
    try:
        for at in range(0, len(data), piece):
            session.receive(data[at : at + piece])
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    first, second, third = session.replies()
    advice = "Split the value, or raise the setting value_bytes_max; code=value-too-large"
    assert str(first) == f"ERR a value has at most {VALUE_SIZE_LIMIT} bytes; this one has {4 * MIB}. {advice}"
    assert (
        str(second)
        == f"ERR a value has at most {VALUE_SIZE_LIMIT} bytes; this one has {VALUE_SIZE_LIMIT + 1}. {advice}"
    )
    assert third == b"OK"
    assert peak_bytes < 1 * MIB
    assert session.call("GET", "a") is None, "nothing of a refused command is done"


def test_a_changed_value_size_limit_applies_to_connected_clients() -> None:
    session = Session(value_bytes_max=VALUE_SIZE_LIMIT)
    session.server.set_value_bytes_max(2 * VALUE_SIZE_LIMIT)
    assert session.call("SET", "k", b"x" * 2 * VALUE_SIZE_LIMIT) == b"OK"
    session.server.set_value_bytes_max(VALUE_SIZE_LIMIT)
    assert session.error("SET", "k", b"x" * (VALUE_SIZE_LIMIT + 1)).startswith(
        f"ERR a value has at most {VALUE_SIZE_LIMIT}"
    )


def test_partly_received_commands_of_all_clients_share_one_memory_limit() -> None:
    clock = FakeClock()
    memory = ClientMemory(clock, 10 * VALUE_SIZE_LIMIT, 5 * VALUE_SIZE_LIMIT)
    first = Session(memory=memory)
    clients = [first, *(Session(server=first.server) for _ in range(30))]
    whole = command("SET", "k", b"x" * VALUE_SIZE_LIMIT)
    half, rest = whole[: -VALUE_SIZE_LIMIT // 10], whole[-VALUE_SIZE_LIMIT // 10 :]
    for client in clients:
        client.receive(half)
    assert 8 * VALUE_SIZE_LIMIT < memory.held_bytes <= 10 * VALUE_SIZE_LIMIT
    for client in clients[-20:]:
        client.receive(rest + command("PING"))
        refused, pong = client.replies()
        assert str(refused).startswith("OVERLOADED") and pong == b"PONG"
    honest = Session(server=first.server)
    assert honest.call("SET", "small", b"x" * (limits.CLIENT_UNCOUNTED_BYTES // 2)) == b"OK", "small requests go on"
    clock.monotonic += limits.CLIENT_STALLED_MS
    honest.transport.written.clear()
    honest.receive(half)
    honest.receive(rest)
    assert honest.replies() == [b"OK"], "the oldest half-sent command makes room"
    for client, reply in (clients[0], "OVERLOADED"), (clients[5], "OK"):
        client.receive(rest)
        assert reply in str(client.replies()[0])


def test_many_small_arguments_count_towards_the_memory_limit() -> None:
    memory = ClientMemory(FakeClock())
    session = Session(memory=memory)
    session.receive(b"*60000\r\n" + b"$1\r\nx\r\n" * 50_000)
    assert memory.held_bytes > 50_000 * 40
    session.connection.connection_lost(None)
    assert memory.held_bytes == 0


# --- Pipelined reads of large values.


VALUE = b"v" * (100 * KIB)
PIPELINED_GETS = 60
CLIENT_SHARE_BYTES = 400 * KIB


class Clients:
    """Clients of one node with a small memory limit."""

    def __init__(self, bytes_max: int, size: int = 3, node: int = 1) -> None:
        self.cluster = SmallCluster(size=size)
        self.ports = self.cluster.ports[node]
        self.memory = ClientMemory(self.ports, bytes_max, CLIENT_SHARE_BYTES)
        self.cluster.nodes[node].load.memory = self.memory
        self.server = RespServer(self.cluster.nodes[node], self.ports, self.ports, memory=self.memory)
        self.peak_bytes = 0

    def connect(self) -> Session:
        return Session(server=self.server)

    def ask(self, *arguments: bytes | str | int) -> object:
        """Send one command on a new connection, and return the reply."""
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
def test_pipelined_gets_stay_within_the_clients_memory_share(name: str) -> None:
    clients = Clients(bytes_max=10 * CLIENT_SHARE_BYTES)
    assert clients.ask("SET", "big", VALUE) == b"OK"
    greedy = clients.connect()
    greedy.connection.data_received(command(name, "big") * PIPELINED_GETS)
    assert len(greedy.connection.pipeline.pending) <= CLIENT_SHARE_BYTES // len(VALUE) + 1
    replies: list[object] = []

    def all_there() -> bool:
        replies.extend(greedy.replies())
        return len(replies) == PIPELINED_GETS

    clients.run_until(all_there)
    assert clients.peak_bytes <= 2 * (CLIENT_SHARE_BYTES + len(VALUE)), (
        "each as the record that was read, and as its reply"
    )
    assert clients.memory.reading_bytes == clients.memory.held_bytes == 0


def test_a_client_that_does_not_read_its_replies_leaves_memory_for_other_clients() -> None:
    clients = Clients(bytes_max=10 * CLIENT_SHARE_BYTES)
    assert clients.ask("SET", "big", VALUE) == b"OK"
    greedy = clients.connect()
    greedy.connection.data_received(command("GET", "big") * PIPELINED_GETS)
    greedy.transport.taken = False
    greedy.connection.pause_writing()
    clients.run_until(lambda: not greedy.connection.pipeline.pending)
    assert len(VALUE) < clients.memory.held_bytes <= CLIENT_SHARE_BYTES + 2 * len(VALUE)
    assert clients.ask("GET", "big") == VALUE


def test_values_fetched_from_another_node_count_towards_the_clients_memory_limit() -> None:
    """The size of the values is not known in advance. Only the client that requested too many is disconnected."""
    clients = Clients(bytes_max=10 * CLIENT_SHARE_BYTES, size=5)
    keys = [f"k{i}" for i in range(200)]
    node = clients.cluster.nodes[1]
    far = [
        k for k in keys if not node.router.place(node.view.bucket(b"default"), b"default", k.encode())[1].coordinates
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


# --- Connections that never authenticate make room for those that do.


CONNECTIONS_MAX = 5


@pytest.mark.every_case
@pytest.mark.parametrize("password", [None, "sesame"])
def test_unauthenticated_connections_are_dropped_to_admit_clients(password: str | None) -> None:
    first = Session(password=password, connections_max=CONNECTIONS_MAX)

    def enter(client: Session) -> Session:
        if password is not None:
            assert client.call("AUTH", password) == b"OK"
        assert client.call("PING") == b"PONG"
        return client

    known = [enter(first)]
    for _ in range(CONNECTIONS_MAX - 1):
        strangers = [Session(server=first.server) for _ in range(3 * CONNECTIONS_MAX)]
        assert strangers[0].transport.aborted
        assert not strangers[-1].transport.closed
        known.append(enter(Session(server=first.server)))
    assert len(first.server.connections) == CONNECTIONS_MAX
    assert not any(client.transport.closed for client in known)
    last = Session(server=first.server)
    assert str(last.replies()[0]) == "ERR max number of clients reached"
    assert enter(known[0]).call("RESET") == b"RESET"
    if password is not None:
        assert not Session(server=first.server).transport.closed
        assert known[0].transport.aborted, "who gives up its authentication is a stranger again"


def test_unauthenticated_connections_are_dropped_to_admit_http_clients() -> None:
    request = b"GET /v1/buckets/carts/keys/alice HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer sesame\r\n\r\n"

    async def story(http: http_session.Session) -> None:
        known, writer = await http.raw(request)
        assert b"404" in await known.readline()
        strangers = [await http.raw(b"") for _ in range(CONNECTIONS_MAX + 2)]
        await http.until(lambda: len(http.server.clients) == CONNECTIONS_MAX)
        newcomer, _ = await http.raw(request)
        assert b"404" in await newcomer.readline()
        writer.write(request)
        await known.readuntil(b"HTTP/1.1 404")
        with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
            await strangers[0][0].readexactly(1)

    http_session.run(story, password="sesame", connections_max=CONNECTIONS_MAX)


# --- Clients get only a part of the file descriptors. Compare scylladb#23186, libuv#690.


many_files_here = crowds.many_files_here


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.usefixtures("many_files_here")
def test_a_node_survives_ten_times_more_connections_than_its_open_file_limit(cluster: RealCluster) -> None:
    victim = cluster.node(1)
    assert victim.terminate() == 0
    victim.command = ["sh", "-c", f'ulimit -n {FILES_MAX}; exec "$@"', "sh", *victim.command]
    cluster.restart(1)
    host, port = cluster.address(1).rsplit(":", 1)
    client = redis.Redis(host, int(port), socket_timeout=30)
    assert client.set("files:before", crowds.VALUE)
    with contextlib.ExitStack() as stack:
        for group in range(10):
            open_many_connections(cluster.address(1), FILES_MAX, stack)
            for index in range(20):
                assert client.set(f"files:{group}-{index}", crowds.VALUE), "who was there before goes on being served"
        assert client.get("files:before") == crowds.VALUE
    # The node has yet to accept and close the connections in its backlog.
    eventually("there is room again", lambda: cluster.cli("put", "files", "after", "v", node=1).returncode == 0)
    assert "fenced" not in victim.log()
    assert "Traceback" not in victim.log()
    victim.kill()
    cluster.restart(1)
    after = redis.Redis(host, int(port), socket_timeout=30)
    for group in range(10):
        for index in range(20):
            assert after.get(f"files:{group}-{index}") == crowds.VALUE
    after.close()
    client.close()
