"""A client closes its connection before the reply. A healthy node runs its writes, and a stalled one does not."""

from __future__ import annotations

import json
import socket
import sys
import time
from contextlib import ExitStack

import pytest

from quorate._platform import quiet_before_close_ms
from quorate.cli.connections.link import Link
from tests.support.clusters.table_cluster import definition, item
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, MakeCluster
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
            assert 60 * waits <= quiet_before_close_ms(served.fileno()) <= open_ms + 20
