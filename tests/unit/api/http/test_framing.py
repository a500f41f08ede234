"""The server follows RFC 9112: half-closed connections, transfer codings, and other rules for framing."""

import asyncio
import re

import pytest

from quorate.api.sockets import traffic_ages
from quorate.base import limits
from tests.support.protocols.http_session import KEY, run

HOST = "Host: localhost\r\n"
PUT = f"PUT {KEY} HTTP/1.1\r\n{HOST}"
WHOLE_PUT = f"{PUT}Content-Length: 4\r\n\r\nmilk"
GET = f"GET {KEY} HTTP/1.1\r\n{HOST}\r\n"
CHUNKS = "\r\n4;unknown=1\r\nmilk\r\n0\r\nTrailing: field\r\n\r\n"
DESCRIBE_LIMITS = (
    f"POST / HTTP/1.1\r\n{HOST}X-Amz-Target: DynamoDB_20120810.DescribeLimits\r\nContent-Length: 2\r\nAuthorization: "
    "AWS4-HMAC-SHA256 Credential=a/20260101/eu/dynamodb/aws4_request, SignedHeaders=host, Signature=0\r\n\r\n{}"
)


async def statuses_until_closed(reader):
    return [int(status) for status in re.findall(rb"HTTP/1\.[01] (\d{3}) [A-Za-z -]+\r\n", await reader.read())]


@pytest.mark.parametrize(
    ("sent", "statuses"),
    [
        (WHOLE_PUT, [204]),
        (GET.replace("1.1", "1.0"), [404]),
        (f"{PUT}Transfer-Encoding: Chunked\r\n{CHUNKS}", [204]),
        (WHOLE_PUT + GET * 70, [204] + [200] * 70),
        (GET + DESCRIBE_LIMITS, [404, 200]),
        (GET + WHOLE_PUT[:-1], [404, 400]),
        (GET + PUT, [404]),
        (WHOLE_PUT[:-1], []),
    ],
    ids=["direct", "1.0", "chunked", "pipeline", "DynamoDB", "cut body", "cut head", "lone cut body"],
)
def test_a_client_that_half_closes_gets_its_responses_and_then_a_close(sent, statuses, caplog):
    async def story(http):
        http.store.mode = "held"
        reader, writer = await http.raw(sent.encode())
        writer.write_eof()
        reading = asyncio.ensure_future(statuses_until_closed(reader))
        while not reading.done():
            await asyncio.sleep(0)
            while http.store.held:
                http.store.release()
        assert reading.result() == statuses
        assert sum(hasattr(one, "value") for one in http.store.requests) == statuses.count(204)
        await http.until(lambda: not http.server.clients)

    run(story)
    assert not caplog.records


def test_a_client_that_half_closes_after_a_wait_gets_the_response_to_its_running_request():
    async def story(http):
        http.store.mode = "held"
        reader, writer = await http.raw(WHOLE_PUT.encode())
        await http.until(lambda: http.store.held)
        http.clock.monotonic += 100
        transport = next(iter(http.server.clients)).transport
        await http.until(lambda: (ages := traffic_ages(transport)) is None or ages.data_ms >= 60)
        writer.write_eof()
        await http.until(lambda: next(iter(http.server.clients)).presence.has_given_up)
        http.store.release()
        assert await statuses_until_closed(reader) == [204]

    run(story)


def test_a_large_response_arrives_whole_after_a_half_close():
    async def story(http):
        await http.put(body=bytes(1_000_000))
        reader, writer = await http.raw(GET.encode())
        writer.write_eof()
        assert (await reader.read()).endswith(b"\r\n\r\n" + bytes(1_000_000))

    run(story)


def test_all_pipelined_writes_run_if_their_client_closes_without_reading():
    async def story(http):
        _, writer = await http.raw(WHOLE_PUT.encode() * 20)
        writer.close()
        await http.until(lambda: len(http.store.requests) == 20 and not http.server.clients)

    run(story)


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (f"{PUT}Transfer-Encoding: gzip, chunked\r\n{CHUNKS}", 501),
        (DESCRIBE_LIMITS.replace("Content-Length: 2", "Transfer-Encoding: gzip, chunked")[:-4] + CHUNKS, 501),
        (f"{PUT}Transfer-Encoding: chunked, gzip\r\n{CHUNKS}", 400),
        (f"{PUT}Transfer-Encoding: chunked, chunked\r\n{CHUNKS}", 400),
        (f"{PUT}Transfer-Encoding: gzip\r\nTransfer-Encoding: chunked\r\n{CHUNKS}", 400),
        (f"{PUT}Transfer-Encoding:\r\n\r\n", 400),
        (f"{PUT}Transfer-Encoding: chunked\r\nContent-Length: 4\r\n{CHUNKS}", 400),
        (f"{PUT.replace('1.1', '1.0')}Connection: keep-alive\r\nTransfer-Encoding: chunked\r\n{CHUNKS}", 400),
        (f"{PUT}Transfer-Encoding: chunked\r\n\r\n{'f' * 17}\r\nmilk", 400),
        (WHOLE_PUT.replace(": 4", ": +4"), 400),
        (WHOLE_PUT.replace(": 4", ": 4\r\nContent-Length: 5"), 400),
        (WHOLE_PUT.replace(": 4", " : 4"), 400),
        (WHOLE_PUT.replace(HOST, f"{HOST}A: b\r\n folded\r\n"), 400),
        (WHOLE_PUT.replace(HOST, f"{HOST}A: b\rc\r\n"), 400),
        (WHOLE_PUT.replace(HOST, ""), 400),
        (WHOLE_PUT.replace(HOST, HOST * 2), 400),
        (WHOLE_PUT.replace("localhost", "localhost/path"), 400),
        (DESCRIBE_LIMITS.replace("localhost", "two words"), 400),
        (WHOLE_PUT.replace("alice", "x" * limits.HTTP_LINE_BYTES_MAX), 414),
        (WHOLE_PUT.replace("alice", "x" * 2 * limits.HTTP_HEAD_BYTES_MAX), 414),
    ],
    ids=lambda given: given if isinstance(given, int) else "",
)
def test_a_request_that_could_be_misread_is_refused_and_ends_its_connection(sent, status):
    async def story(http):
        reader, _ = await http.raw(sent.encode())
        assert await statuses_until_closed(reader) == [status]
        assert not http.store.requests

    run(story)


def test_an_invalid_chunk_that_arrives_later_is_refused():
    async def story(http):
        reader, writer = await http.raw(f"{PUT}Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n".encode())
        await reader.readuntil(b"Continue\r\n\r\n")
        writer.write(b"zz\r\n")
        assert await statuses_until_closed(reader) == [400]
        assert not http.store.requests

    run(story)
