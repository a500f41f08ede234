"""A node that does not serve yet gives every request an answer that clients retry, and keeps no connection."""

import asyncio

import pytest

from quorate.server.cluster.waiting_health import health_server

REASON = "this node is starting"


def request(line: str, *fields: str, body: str = "") -> bytes:
    head = [f"{line} HTTP/1.1", "Host: localhost", f"Content-Length: {len(body)}", *fields]
    return "\r\n".join([*head, "", body]).encode()


async def read_until_closed(sent: bytes) -> bytes:
    with health_server(None, lambda: REASON) as http:
        async with await asyncio.get_running_loop().create_server(http, "127.0.0.1", 0) as server:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            try:
                writer.write(sent)
                return await asyncio.wait_for(reader.read(), 10)
            finally:
                writer.close()
                await writer.wait_closed()


@pytest.mark.parametrize(
    "sent",
    [
        request("POST /", "X-Amz-Target: DynamoDB_20120810.PutItem", body="{}"),
        request("GET /readyz"),
        request("POST /healthz"),
        request("GET /v1/buckets/b/keys/k"),
        request("PUT /v1/buckets/b/keys/k", body="v"),
        request("PUT /v1/buckets/b/keys/k?unknown=1", "Origin: http://elsewhere", body="v" * 200_000),
        request("OPTIONS /v1/buckets/b/keys/k"),
        request("GET /unknown"),
    ],
    ids=lambda sent: sent.partition(b" HTTP")[0].decode(),
)
def test_any_request_gets_a_503_and_its_connection_is_closed(sent: bytes) -> None:
    head, _, body = asyncio.run(read_until_closed(sent)).partition(b"\r\n\r\n")
    status, *fields = head.lower().split(b"\r\n")
    assert status.startswith(b"http/1.1 503")
    assert {b"retry-after: 1", b"connection: close"} <= set(fields)
    assert REASON.encode() in body


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_a_waiting_node_is_alive(method: str) -> None:
    assert asyncio.run(read_until_closed(request(f"{method} /healthz"))).startswith(b"HTTP/1.1 200")
