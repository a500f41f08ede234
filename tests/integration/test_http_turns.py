"""HTTP and DynamoDB requests wait in the same queue as Redis commands."""

import asyncio
import os
import socket
from unittest.mock import ANY, Mock

import pytest

from quorate.api.dynamodb.weights import count_requests
from quorate.base.admission.seats import Seat
from quorate.base.limits import COMMAND_WAIT_MS_MAX
from tests.support.protocols.http_session import KEY, run

DYNAMODB_HEAD = (
    "POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nX-Amz-Target: DynamoDB_20120810.DescribeLimits\r\n"
    "Authorization: AWS4-HMAC-SHA256"
    " Credential=dummy/20270101/us-east-1/dynamodb/aws4_request, SignedHeaders=host;x-amz-target, Signature=0\r\n"
)
REQUESTS = {
    "get": f"GET {KEY} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n",
    "put": f"PUT {KEY} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 4\r\n\r\nmilk",
    "get by aiohttp": f"GET {KEY} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n",
    "put by aiohttp": f"PUT {KEY} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Length: 4\r\n\r\nmilk",
    "direct": DYNAMODB_HEAD + "Content-Length: 2\r\n\r\n{}",
    "dynamodb": DYNAMODB_HEAD + "X-Request-Id: 1\r\nContent-Length: 2\r\n\r\n{}",
}


def fill(http):
    seat = Seat()
    http.server.queue.count(seat, 10_000)
    return seat


async def enqueue(http, kind):
    seat = fill(http)
    reader, writer = await http.raw(REQUESTS[kind].encode())
    await http.until(http.server.queue.is_full)
    assert not http.store.requests
    return seat, reader, writer


@pytest.mark.parametrize("kind", REQUESTS)
def test_a_request_waits_for_room_and_then_frees_it(kind):
    async def story(http):
        seat, reader, _ = await enqueue(http, kind)
        http.server.queue.finish(seat)
        reply = asyncio.ensure_future(reader.readline())
        await http.until(lambda: http.scheduler.run() or reply.done())
        assert reply.result().split()[1] in (b"200", b"204", b"404")
        assert http.server.queue.in_flight == 0

    run(story)


@pytest.mark.parametrize("kind", REQUESTS)
def test_a_request_that_has_waited_too_long_is_refused(kind):
    async def story(http):
        _, reader, _ = await enqueue(http, kind)
        http.pass_time(COMMAND_WAIT_MS_MAX / 1000)
        reply = await reader.readuntil(b"}")
        assert b"ThrottlingException" in reply or reply.startswith(b"HTTP/1.1 503")
        assert not http.store.requests

    run(story)


@pytest.mark.parametrize("kind", REQUESTS)
def test_the_request_of_a_client_that_gives_up_never_starts(kind):
    async def story(http):
        seat, _, writer = await enqueue(http, kind)
        http.clock.monotonic += 100
        await asyncio.sleep(0.06)  # The kernel measures the client's wait.
        writer.close()
        await http.until(lambda: not http.server.clients)
        http.server.queue.finish(seat)
        http.scheduler.run()
        assert not http.store.requests
        assert (http.server.queue.departures.total, http.server.queue.in_flight) == (1, 0)

    run(story)


@pytest.mark.parametrize("kind", REQUESTS)
def test_a_client_that_gives_up_during_a_peak_costs_no_response(kind):
    async def story(http):
        _, _, writer = await enqueue(http, kind)
        http.server.queue.is_peak = True
        http.clock.monotonic += 100
        await asyncio.sleep(0.06)  # The kernel measures the client's wait.
        with socket.socket(fileno=os.dup(writer.get_extra_info("socket").fileno())) as client:
            writer.transport.pause_reading()
            client.shutdown(socket.SHUT_WR)
            await http.until(lambda: not http.server.clients)
            with pytest.raises(ConnectionResetError):
                client.recv(1)
        assert http.server.queue.departures.total == 1

    run(story)


def test_health_checks_do_not_wait():
    async def story(http):
        fill(http)
        assert (await http.get("/healthz")).status == 200

    run(story)


@pytest.mark.parametrize("kind", ["put", "put by aiohttp"])
def test_a_slow_upload_takes_no_turn_until_its_body_has_arrived(kind):
    async def story(http):
        _, writer = await http.raw(REQUESTS[kind].encode()[:-2])
        await http.until(lambda: not all(one.between_requests() for one in http.server.clients))
        await http.get("/healthz")  # By now the handler has begun, if aiohttp has the request.
        assert http.server.queue.in_flight == 0
        fill(http)
        writer.write(b"lk")
        await http.until(http.server.queue.is_full)
        assert not http.store.requests

    run(story)


def test_the_wait_counts_towards_a_stated_time_limit():
    async def story(http):
        seat = fill(http)
        reply = asyncio.ensure_future(http.get(f"{KEY}?timeout_ms=1000"))
        await http.until(http.server.queue.is_full)
        http.clock.monotonic += 300
        http.server.queue.finish(seat)
        await http.until(lambda: http.scheduler.run() or reply.done())
        assert http.store.requests[0].timeout_ms == 700

    run(story)


def test_a_running_request_counts_until_it_ends_although_its_client_has_left():
    async def story(http):
        http.store.mode = "held"
        _, writer = await http.raw(REQUESTS["get"].encode())
        await http.until(lambda: http.store.held)
        next(iter(http.server.clients)).abort()
        writer.close()
        await http.until(lambda: not http.server.clients)
        assert http.server.queue.in_flight == 1
        http.store.release()
        await http.until(lambda: http.scheduler.run() or not http.server.queue.in_flight)
        assert not http.server.queue.seats()

    run(story)


@pytest.mark.parametrize(
    ("operation", "body_bytes"),
    [("Scan", 30), ("BatchGetItem", 3_000), ("TransactWriteItems", 3_000), ("PutItem", 400_000)],
)
def test_a_costly_dynamodb_operation_counts_as_many_requests(operation, body_bytes):
    assert count_requests(f"DynamoDB_20120810.{operation}", body_bytes) > 10
    assert count_requests("DynamoDB_20120810.GetItem", 3_000) == 1


@pytest.mark.parametrize("cause", ["queue", "memory"])
def test_a_node_remembers_the_dynamodb_attempts_that_it_refuses_before_they_run(cause):
    body = b"{}" if cause == "queue" else bytes(100_000)
    head = DYNAMODB_HEAD.replace("DescribeLimits", "UpdateItem") + "amz-sdk-invocation-id: x\r\n"
    head += f"amz-sdk-request: attempt=2\r\nContent-Length: {len(body)}\r\n\r\n"

    async def story(http):
        if cause == "queue":
            fill(http)
        else:
            http.server.memory = Mock(hold=lambda connection, size: not size)
        reader, _ = await http.raw(head.encode() + body)
        if cause == "queue":
            await http.until(http.server.queue.is_full)
            http.pass_time(COMMAND_WAIT_MS_MAX / 1000)
        assert (await reader.readline()).split()[1] in (b"400", b"503")
        http.store.refusals.note.assert_called_once_with(ANY, 2)

    run(story)
