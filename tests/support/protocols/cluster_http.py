"""Sends HTTP requests to a node of a cluster that runs in virtual time."""

from collections.abc import Callable
from functools import partial
from typing import Any

from multidict import CIMultiDict, CIMultiDictProxy

from quorate.api.http_server import HttpServer
from quorate_testing.fuzz.sockets import Socket
from quorate_testing.sim.machine.event_loop import event_loop_of, run_in
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.http_session import Reply


def exchange(cluster: SmallCluster, node: int, request: bytes, run_until: Callable[[Callable[[], Any]], Any]) -> Reply:
    """Send `request` on a new connection. `run_until` runs the cluster until the response has begun."""
    ports = cluster.ports[node]
    loop, socket = event_loop_of(ports, ports), Socket()
    run_in(loop, lambda: socket.connect(HttpServer(cluster.nodes[node], ports, ports)()))
    run_in(loop, partial(socket.feed, request))
    run_until(lambda: socket.written)
    socket.close()
    run_in(loop, socket.settle)
    head, _, body = socket.take().partition(b"\r\n\r\n")
    status_line, *fields = head.decode().splitlines()
    headers = CIMultiDict([(name, value.strip()) for name, _, value in (field.partition(":") for field in fields)])
    return Reply(int(status_line.split()[1]), CIMultiDictProxy(headers), body)


def encode_request(method: str, path: str, body: bytes, *headers: str) -> bytes:
    """Encode a request with a JSON body, for a path below the bucket `b`."""
    fields = ["Host: 127.0.0.1", "Content-Type: application/json", f"Content-Length: {len(body)}", *headers]
    return "\r\n".join([f"{method} /v1/buckets/b/{path} HTTP/1.1", *fields, "", ""]).encode() + body
