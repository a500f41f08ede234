"""The limits on one HTTP client and on all together: headers, bodies, time, connections and memory."""

import asyncio
import socket
from unittest.mock import Mock

import pytest

from quorate.api.sockets import reset_on_close, traffic_ages
from quorate.base import limits
from quorate.base.admission.client_memory import ClientMemory
from tests.support.protocols.fake_store import FakeClock
from tests.support.protocols.http_session import KEY, VALUE_BYTES_MAX, Session, run

GET_REQUEST_HEAD = b"GET %b HTTP/1.1\r\nHost: localhost\r\n" % KEY.encode()
PUT_REQUEST_HEAD = b"PUT %b HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
REQUEST_S = limits.COMMAND_TIMEOUT_MS / 1000
IDLE_S = limits.CLIENT_IDLE_TIMEOUT_MS / 1000


async def read_until_closed(reader: asyncio.StreamReader) -> bytes:
    """Return the bytes that arrived before the connection closed."""
    try:
        return await reader.read()
    except ConnectionResetError:
        return b""


@pytest.mark.parametrize("step", [1 << 20, 1000])
@pytest.mark.parametrize("field", [b"a: b\r\n", b"a: %b\r\n" % (b"b" * 5000)])
def test_oversized_headers_are_refused_before_they_are_complete(step: int, field: bytes) -> None:
    async def story(http: Session) -> None:
        head = GET_REQUEST_HEAD + field * (2 * limits.HTTP_HEAD_BYTES_MAX // len(field))
        reader, writer = await http.raw(b"")
        for start in range(0, len(head), step):
            writer.write(head[start : start + step])
        assert (await read_until_closed(reader)).split()[1] == b"431"

    run(story)


@pytest.mark.parametrize(
    ("head", "status"),
    [
        (b"GET /%b HTTP/1.1\r\nHost: localhost\r\n\r\n" % (b"x" * limits.HTTP_LINE_BYTES_MAX), b"414"),
        (GET_REQUEST_HEAD + b"Quorate-Context: " + b"x" * (limits.HTTP_FIELD_BYTES_MAX + 1) + b"\r\n\r\n", b"431"),
    ],
)
def test_the_length_of_a_line_in_an_http_request_head_is_limited(head: bytes, status: bytes) -> None:
    async def story(http: Session) -> None:
        reader, _ = await http.raw(head)
        answer = await read_until_closed(reader)
        assert answer.split()[1] == status
        assert b"Quorate-Request-Id: " in answer
        assert b"application/problem+json" in answer

    run(story)


def test_the_longest_context_token_fits_in_a_header() -> None:
    async def story(http: Session) -> None:
        reply = await http.get(Quorate_Context="x" * limits.CONTEXT_TOKEN_BYTES_MAX)
        assert reply.status == 404, "GET takes no context, and lets it pass"
        reply = await http.put(Quorate_Context="x" * limits.CONTEXT_TOKEN_BYTES_MAX)
        assert reply.status == 400
        assert "malformed context" in reply.json()["detail"]

    run(story)


def test_a_body_in_the_same_packet_as_the_headers_does_not_count_towards_the_header_limit() -> None:
    async def story(http: Session) -> None:
        body = b"x" * (4 * limits.HTTP_HEAD_BYTES_MAX)
        message = PUT_REQUEST_HEAD % (KEY.encode(), len(body)) + body
        for cut in (0, 60, message.index(b"\r\n\r\n") + 2):
            reader, writer = await http.raw(message[:cut])
            if cut:
                await http.until(lambda: any(client.head_bytes for client in http.server.clients))
            writer.write(message[cut:])
            assert (await reader.readline()).split()[1] == b"204"
            writer.close()

    run(story)


@pytest.mark.parametrize(
    "garbage", [b"\x16\x03\x01\x02\x00\x01", b"*1\r\n$4\r\nPING\r\n", b"GET\r\n\r\n", b"\x00" * 99]
)
def test_a_request_that_is_not_http_gets_an_error(garbage: bytes) -> None:
    async def story(http: Session) -> None:
        reader, _ = await http.raw(garbage)
        answer = await read_until_closed(reader)
        assert answer.split()[1] == b"400"
        assert b"urn:quorate:problem:bad-request" in answer

    run(story)


def test_stalled_headers_time_out() -> None:
    async def story(http: Session) -> None:
        reader, _ = await http.raw(GET_REQUEST_HEAD)
        await http.until(lambda: any(client.head_bytes for client in http.server.clients))
        http.pass_time(REQUEST_S - 1)
        assert len(http.server.clients) == 1
        http.pass_time(2)
        assert await read_until_closed(reader) == b""

    run(story)


def test_a_stalled_body_times_out_and_a_slow_one_does_not() -> None:
    async def story(http: Session) -> None:
        reader, writer = await http.raw(PUT_REQUEST_HEAD % (KEY.encode(), VALUE_BYTES_MAX))
        for count in range(1, 4):
            writer.write(b"x" * limits.COMMAND_PROGRESS_BYTES_MIN)
            await http.until(lambda count=count: http.server.held_bytes == count * limits.COMMAND_PROGRESS_BYTES_MIN)  # type: ignore[misc]
            http.pass_time(REQUEST_S + 1)
            assert len(http.server.clients) == 1
        writer.write(b"x")
        await http.until(lambda: http.server.held_bytes % 2 == 1)
        http.pass_time(REQUEST_S + 1)
        assert await read_until_closed(reader) == b""
        await http.until(lambda: http.server.held_bytes == 0)
        assert http.store.requests == []

    run(story)


def test_a_response_that_is_not_read_times_out() -> None:
    async def story(http: Session) -> None:
        await http.put(body=b"x" * VALUE_BYTES_MAX)
        await http.client.close()
        await http.until(lambda: not http.server.clients)
        _, writer = await http.raw((GET_REQUEST_HEAD + b"\r\n") * 16)
        writer.transport.pause_reading()  # type: ignore[attr-defined]
        await http.until(lambda: any(client._writing_since_ms is not None for client in http.server.clients))
        held = http.server.held_bytes
        assert 0 < held <= VALUE_BYTES_MAX, "one answer at a time"
        http.pass_time(REQUEST_S - 1)
        assert len(http.server.clients) == 1
        http.pass_time(2)
        await http.until(lambda: not http.server.clients and http.server.held_bytes == 0)

    run(story)


def test_an_idle_connection_is_closed_and_a_busy_one_is_not() -> None:
    async def story(http: Session) -> None:
        reader, writer = await http.raw(GET_REQUEST_HEAD + b"\r\n")
        assert (await reader.readline()).split()[1] == b"404"
        http.pass_time(IDLE_S - 1)
        assert len(http.server.clients) == 1
        http.store.mode = "held"
        writer.write(GET_REQUEST_HEAD + b"\r\n")
        await http.until(lambda: len(http.store.held) == 1)
        http.pass_time(IDLE_S + 1)
        http.store.release()
        assert b"404" in await reader.readuntil(b"}")
        await http.until(lambda: all(client.between_requests() for client in http.server.clients))
        http.pass_time(IDLE_S + 1)
        await read_until_closed(reader)

    run(story)


def test_a_client_that_does_not_authenticate_soon_is_disconnected() -> None:
    async def story(http: Session) -> None:
        silent, _ = await http.raw(b"")
        known, _ = await http.raw(GET_REQUEST_HEAD + b"Authorization: Bearer sesame\r\n\r\n")
        assert (await known.readline()).split()[1] == b"404"
        await http.until(lambda: len(http.server.clients) == 2)
        http.pass_time(limits.AUTHENTICATION_TIMEOUT_MS / 1000 + 1)
        assert await read_until_closed(silent) == b""
        await http.until(lambda: len(http.server.clients) == 1)

    run(story, password="sesame")


def test_connections_above_the_limit_get_an_error() -> None:
    async def story(http: Session) -> None:
        first, writer = await http.raw(GET_REQUEST_HEAD + b"\r\n")
        await first.readuntil(b"}")
        second, _ = await http.raw(b"")
        answer = await read_until_closed(second)
        assert answer.split()[1] == b"503"
        assert b"Retry-After: 1\r\n" in answer
        writer.write(GET_REQUEST_HEAD + b"\r\n")
        assert (await first.readline()).split()[1] == b"404"

    run(story, connections_max=1)


def test_all_request_bodies_share_one_memory_limit() -> None:
    async def story(http: Session) -> None:
        slow, writer = await http.raw(PUT_REQUEST_HEAD % (KEY.encode(), 60_000) + b"x" * 59_999)
        await http.until(lambda: http.server.held_bytes == 59_999)
        refused = await http.put(body=b"x" * 40_002)
        assert refused.status == 503
        assert refused.headers["Retry-After"] == "1"
        assert refused.json()["outcome"] == "not done"
        assert (await http.put(body=b"x" * 40_001)).status == 204
        assert (await http.put(body=b"x" * limits.CLIENT_UNCOUNTED_BYTES)).status == 204
        writer.write(b"x")
        assert (await slow.readline()).split()[1] == b"204"
        await http.until(lambda: http.server.held_bytes == http.server.memory.held_bytes == 0)

    run(story, memory=ClientMemory(FakeClock(), 100_000))


def test_pipelined_requests_are_answered_in_order() -> None:
    async def story(http: Session) -> None:
        http.store.mode = "held"
        asked, _ = await http.raw(PUT_REQUEST_HEAD % (KEY.encode(), 4) + b"milk" + GET_REQUEST_HEAD + b"\r\n")
        await http.until(lambda: len(http.store.held) == 1)
        for _ in range(20):
            await asyncio.sleep(0)
        assert len(http.store.requests) == 1, "the get waits for the put"
        http.store.release()
        await http.until(lambda: len(http.store.held) == 1)
        http.store.release()
        await asked.readuntil(b"milk")

    run(story)


def test_a_stopping_server_finishes_running_requests_and_accepts_no_more() -> None:
    async def story(http: Session) -> None:
        idle, _ = await http.raw(GET_REQUEST_HEAD + b"\r\n")
        await idle.readuntil(b"}")
        begun, body = await http.raw(PUT_REQUEST_HEAD % (KEY.encode(), 4) + b"mi")
        await http.until(lambda: not all(one.between_requests() for one in http.server.clients))
        http.store.mode = "held"
        asked, _ = await http.raw(GET_REQUEST_HEAD + b"\r\n")
        await http.until(lambda: len(http.store.held) == 1)
        empty = asyncio.Event()
        http.server.on_empty.append(empty.set)
        http.server.close()
        assert await read_until_closed(idle) == b""
        body.write(b"lk")
        await http.until(lambda: len(http.store.held) == 2)
        assert not empty.is_set()
        http.store.release()
        http.store.release()
        for reader, status in ((asked, b"404"), (begun, b"204")):
            answer = await read_until_closed(reader)
            assert answer.split()[1] == status
            assert b"Connection: close" in answer
        await empty.wait()

    run(story)


@pytest.mark.parametrize("waits", [True, False])
def test_a_client_that_disconnects_leaves_no_state_behind(caplog: pytest.LogCaptureFixture, waits: bool) -> None:
    async def story(http: Session) -> None:
        http.store.mode = "held"
        _, writer = await http.raw(PUT_REQUEST_HEAD % (KEY.encode(), 4) + b"milk")
        await http.until(lambda: len(http.store.held) == 1)
        (connection,) = http.server.clients
        if waits:
            http.clock.monotonic += 60
            await http.until(lambda: (ages := traffic_ages(connection.transport)) is None or ages.data_ms >= 60)
        reset_on_close(writer.get_extra_info("socket"))  # A plain close could be a half-close.
        writer.transport.abort()
        await http.until(lambda: not (http.server.clients if waits else connection.presence.may_read))
        http.store.release()
        await http.until(lambda: http.server.held_bytes == 0 and not http.server.clients)
        assert caplog.text == ""

    run(story)


@pytest.mark.parametrize(("state", "closes"), [("is_time_in_doubt", False), ("is_rejoining", True)])
def test_a_request_waits_for_the_time_and_also_for_peers_if_its_client_cannot_retry(state, closes, monkeypatch) -> None:
    async def story(http: Session) -> None:
        is_waiting = Mock(return_value=True)
        monkeypatch.setattr(type(http.store.pressure), state, is_waiting)
        with socket.create_connection(("127.0.0.1", http.port)) as client:
            # MSG_MORE keeps the request back until the close, so that busy cores cannot separate the two.
            flags = getattr(socket, "MSG_MORE", 0) if closes else 0
            client.sendall(PUT_REQUEST_HEAD % (KEY.encode(), 4) + b"milk", flags)
            if closes:
                client.close()
            await http.until(lambda: is_waiting.call_count > 3)
            assert not http.store.requests
            is_waiting.return_value = False
            await http.until(lambda: bool(http.store.data.records))

    run(story)


@pytest.mark.parametrize("first", [b"Origin: null\r\n", b"Connection: close\r\n"], ids=["refused", "asked to close"])
def test_a_connection_that_closes_before_its_pipelined_request_is_forgotten(first: bytes) -> None:
    async def story(http: Session) -> None:
        head = b"DELETE %b HTTP/1.1\r\nHost: localhost\r\n" % KEY.encode()
        reader, _ = await http.raw(head + first + b"\r\n" + head + b"\r\n")
        await read_until_closed(reader)
        await http.until(lambda: not http.server.clients)

    run(story)
