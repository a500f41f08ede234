"""Clients disconnect during a blocking pop. Only real sockets can have a close queued behind unread bytes."""

import socket
import struct
from collections.abc import Iterator

import pytest
import redis

from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, plan_on_free_ports
from tests.support.processes.settled import eventually
from tests.support.protocols.resp_session import command

pytestmark = pytest.mark.integration

HOST = "127.0.0.1"
BYTES_SENT_AFTER_POP = {"nothing": b"", "a command": command("PING"), "megabytes": command("ECHO", bytes(100_000)) * 80}


class Node:
    """One node that accepts clients with and without TLS."""

    def __init__(self, cluster: Cluster, authority: Authority) -> None:
        self._authority = authority
        self._port = int(cluster.address(1).rpartition(":")[2])
        self.admin_client = redis.Redis(HOST, self._port, socket_timeout=EVENT_TIMEOUT_S)

    def connect(self, tls: bool) -> socket.socket:
        client = socket.create_connection((HOST, self._port), EVENT_TIMEOUT_S)
        return self._authority.context().wrap_socket(client, server_hostname=HOST) if tls else client

    def wait_until_alone(self) -> None:
        eventually("the node has noticed the close", lambda: len(self.admin_client.client_list()) == 1)  # type: ignore[arg-type]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    path = tmp_path_factory.mktemp("blocked")
    cluster = Cluster(plan_on_free_ports(path / "data", nodes=1, partitions=16, engine="memory"), patient=True)
    authority = Authority(path / "ca.pem")
    authority.issue(path / "node.pem", HOST)
    cluster.node(1).command += ["--tls-certificate", str(path / "node.pem"), "--tls-optional"]
    try:
        cluster.start()
        assert cluster.cli("bucket", "set", "jobs", "conflicts=none").returncode == 0
        made = Node(cluster, authority)
        yield made
        made.admin_client.close()
        assert "Traceback" not in cluster.logs()
    finally:
        cluster.close()


def reset_on_close(client: socket.socket) -> None:
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


@pytest.mark.parametrize("behind", BYTES_SENT_AFTER_POP)
@pytest.mark.parametrize("ending", ["close", "half close", "reset"])
@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
def test_a_client_that_disconnects_during_a_blocking_pop_removes_no_element(
    node: Node, tls: bool, ending: str, behind: str
) -> None:
    key = f"jobs:{tls} {ending} {behind}"
    with node.connect(tls) as worker:
        worker.sendall(command("PING") + command("BRPOP", key, 0))
        assert worker.recv(100) == b"+PONG\r\n"
        worker.sendall(BYTES_SENT_AFTER_POP[behind])
        if ending == "half close":
            worker.shutdown(socket.SHUT_WR)
        else:
            if ending == "reset":
                reset_on_close(worker)
            worker.close()
        node.wait_until_alone()
        node.admin_client.lpush(key, "job")
        assert node.admin_client.brpop(["jobs:empty"], 0.2) is None  # type: ignore[arg-type]  # Longer than a pop sleeps.
        assert node.admin_client.lrange(key, 0, -1) == [b"job"]


def test_ordinary_commands_are_answered_after_the_client_half_closes(node: Node) -> None:
    with node.connect(tls=False) as client, client.makefile("rb") as replies:
        client.sendall(command("INCR", "jobs:count") * 2_000)
        client.shutdown(socket.SHUT_WR)
        assert sorted(int(line[1:]) for line in replies) == list(range(1, 2_001))
