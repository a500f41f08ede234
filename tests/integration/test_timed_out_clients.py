"""A client closes its connection before the reply. Its writes run unless it has waited first."""

import json
import os
import signal
import socket
import ssl
import struct
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPResponse
from itertools import product

import pytest

from quorate._platform import traffic_ages
from quorate.api.client_presence import WAIT_MS
from quorate.cli.connections.link import Link
from tests.support.clusters.table_cluster import definition, item
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import EVENT_TIMEOUT_S, QUORATE, Cluster, MakeCluster, NodeProcess, free_base_port
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

STALL_S = 1.0
PUT_ITEM_HEAD = (
    "POST / HTTP/1.1\r\n"
    "X-Amz-Target: DynamoDB_20120810.PutItem\r\n"
    "Content-Type: application/x-amz-json-1.0\r\n"
    "X-Amz-Date: 20260101T000000Z\r\n"
    "Authorization: AWS4-HMAC-SHA256 Credential=any/20260101/any/dynamodb/aws4_request, SignedHeaders=host, Signature=0"
)


def send(address: str, request: str) -> socket.socket:
    host, _, port = address.rpartition(":")
    client = socket.create_connection((host, int(port)), EVENT_TIMEOUT_S)
    client.sendall(request.encode())
    return client


def http_request(head: str, body: str) -> str:
    return f"{head}\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}"


def write_in_each_protocol(cluster: Cluster, key: str, stack: ExitStack) -> list[socket.socket]:
    http_address = cluster.members[0].http_address
    requests = [
        (cluster.address(), f"SET redis:{key} 1\r\n"),
        (http_address, http_request(f"PUT /v1/buckets/http/keys/{key} HTTP/1.1", "1")),
        (http_address, http_request(PUT_ITEM_HEAD, json.dumps({"TableName": "orders", "Item": item(pk=key)}))),
    ]
    return [stack.enter_context(send(address, request)) for address, request in requests]


@pytest.mark.parametrize("count", [1, 10, 1000])
@pytest.mark.parametrize("close", ["full", "half"])
def test_all_commands_run_if_a_client_closes_without_reading(shared_cluster: Cluster, close: str, count: int) -> None:
    counter = f"{close}{count}"
    keys = [f"{counter}-{number}" for number in range(count)]
    commands = "".join(f"SET {key} 1\r\nINCR {counter}\r\n" for key in keys)
    with Link(shared_cluster.address()) as link, send(shared_cluster.address(), commands) as client:
        if close == "full":
            client.close()
        else:
            client.shutdown(socket.SHUT_WR)
        eventually("every INCR has run", lambda: link.command("GET", counter) == b"%d" % count)
        eventually("every SET has run", lambda: link.command("EXISTS", *keys) == count)


def test_a_node_that_wakes_runs_only_the_writes_of_clients_that_still_wait(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(nodes=1, engine="memory")
    tables = BOTO_SESSION.client("dynamodb", **connection_options(cluster))
    tables.create_table(**definition(TableName="orders"))
    with ExitStack() as stack:
        cluster.node(1).stop()
        time.sleep(STALL_S / 2)
        timed_out = write_in_each_protocol(cluster, "timed-out", stack)
        waiting = write_in_each_protocol(cluster, "waiting", stack)
        time.sleep(STALL_S / 2)
        for client in timed_out:
            client.shutdown(socket.SHUT_WR)  # The node sees a close, and the test can still wait for its reaction.
        cluster.node(1).cont()
        for client in timed_out + waiting:
            client.recv(1)
    with Link(cluster.address()) as link:
        assert link.command("MGET", "redis:waiting", "http:waiting") == [b"1", b"1"]
        assert link.command("MGET", "redis:timed-out", "http:timed-out") == [None, None]
    assert tables.scan(TableName="orders")["Items"] == [item(pk="waiting")]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports these times")
@pytest.mark.parametrize("waits", [False, True])
def test_the_kernel_tells_whether_a_client_has_waited_before_it_closed(waits):
    with socket.create_server(("127.0.0.1", 0)) as server:
        with socket.create_connection(server.getsockname()) as client:
            began_s = time.monotonic()
            client.sendall(b"PING")
            time.sleep(0.08 * waits)
        open_ms = 1000 * (time.monotonic() - began_s)
        time.sleep(0.08)
        with server.accept()[0] as served:
            ages = traffic_ages(served.fileno())
            assert 60 * waits <= ages.data_ms - ages.packet_ms <= open_ms + 20


class SharedPorts:
    """Raw clients of a host with two workers, through its shared ports."""

    def __init__(self, port, context):
        self.port = port
        self.context = context
        self.pids = []

    def connect(self, protocol, is_used=False):
        client = socket.create_connection(("127.0.0.1", self.port + 100 * (protocol != "redis")), EVENT_TIMEOUT_S)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.context:
            client = self.context.wrap_socket(client, server_hostname="127.0.0.1")
        if is_used:
            self.read(client, protocol, "absent")
        return client

    def exchange(self, client, request):
        client.sendall(request.encode())
        with HTTPResponse(client) as response:
            response.begin()
            return response.status, response.read()

    def read(self, client, protocol, key):
        if protocol == "redis":
            client.sendall(f"GET b:{key}\r\n".encode())
            return client.recv(100)
        if protocol == "http":
            return self.exchange(client, http_request(f"GET /v1/buckets/b/keys/{key} HTTP/1.1", ""))[1]
        return self.exchange(client, table_request("GetItem", Key=item(pk=key), ConsistentRead=True))[1]

    def written(self, writes):
        found = []
        for protocol, key in writes:
            with self.connect(protocol) as client:
                if b"VALUE" in self.read(client, protocol, key):
                    found.append((protocol, key))
        return found

    @contextmanager
    def stalled(self):
        for pid in self.pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            for pid in self.pids:
                os.kill(pid, signal.SIGCONT)


def table_request(operation, **fields):
    return http_request(PUT_ITEM_HEAD.replace("PutItem", operation), json.dumps({"TableName": "orders", **fields}))


def write_request(protocol, key):
    """In Redis and HTTP, the write is queued behind other requests, whose replies meet the closed socket."""
    if protocol == "redis":
        return f"PING\r\nGET b:{key}\r\nSELECT 0\r\nGET b:{key}\r\nSET b:{key} VALUE\r\n"
    if protocol == "http":
        return "".join(http_request(f"PUT /v1/buckets/b/keys/{one} HTTP/1.1", "VALUE") for one in ("a", "b", key))
    return table_request("PutItem", Item=item(pk=key, value="VALUE"))


def close(client, way):
    if way == "reset":
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    elif way == "alert":
        client.setblocking(False)
        with suppress(ssl.SSLWantReadError):
            client.unwrap()
    client.close()


@pytest.fixture(scope="module", params=["plain", "tls"])
def shared_ports(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("host")
    host = SharedPorts(free_base_port() + 1, None)
    command = [*QUORATE, "start", "--data", str(folder / "data"), "--workers", "2"]
    for kind, offset in ("shared-client", 0), ("client", 1), ("shared-http", 100), ("http", 101), ("peer", 201):
        command += [f"--{kind}-listen", f"127.0.0.1:{host.port + offset}"]
    if request.param == "tls":
        authority = Authority(folder / "ca.pem")
        authority.issue(folder / "node.pem", "127.0.0.1")
        command += ["--tls-certificate", str(folder / "node.pem")]
        host.context = ssl.create_default_context(cafile=authority.path)
    process = NodeProcess(command, folder / "host.log")
    process.start()

    def create_table():
        # The shared ports open only once the supervisor has its workers' heartbeats.
        with suppress(ConnectionRefusedError), host.connect("redis"), host.connect("dynamodb") as client:
            host.exchange(client, table_request("CreateTable", **definition(TableName="orders")))
            return host.exchange(client, write_request("dynamodb", "first"))[0] == 200
        return False

    try:
        process.wait_ready()
        host.pids = [process.pid, *process.pids.values()]
        eventually("the table accepts writes", create_table)
        yield host
        assert "Traceback" not in process.log()
    finally:
        process.close()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports when a client has closed")
@pytest.mark.parametrize("stall_s", [0.1, 0.7, pytest.param(4, marks=pytest.mark.slow)])
def test_after_a_stall_only_the_writes_of_clients_that_did_not_wait_run(shared_ports, stall_s):
    host = shared_ports
    ways = [("prompt", False), ("prompt", True), ("timeout", False), ("timeout", True), ("reset", True)]
    ways += [("alert", True)] if host.context else [("reset", False)]
    cases = list(product(["redis", "http", "dynamodb"], ways))
    # A TLS handshake needs a running node.
    early = {(one, way): host.connect(one, way[1]) for one, way in cases if way[1] or host.context}
    sent, waiting = [], {}
    with host.stalled():
        time.sleep(0.05)
        for protocol, (way, is_used) in cases:
            client = early.get((protocol, (way, is_used))) or host.connect(protocol)
            write = (protocol, f"{protocol}-{way}-{is_used}-{stall_s}")
            began_s = time.monotonic()
            client.sendall(write_request(*write).encode())
            if way != "prompt":
                waiting[write] = (client, way)
                continue
            client.close()
            if 1000 * (time.monotonic() - began_s) < WAIT_MS / 2:  # Busy cores can make this client wait.
                sent.append(write)
        time.sleep(0.08)
        for client, way in waiting.values():
            client.setblocking(False)
            with suppress(BlockingIOError, ssl.SSLWantReadError):
                client.recv(1)  # A waiting client reads its TLS session tickets.
            close(client, way)
        time.sleep(stall_s)
    eventually("the writes of the clients that did not wait have run", lambda: host.written(sent) == sent)
    assert sent and not host.written(waiting)
