"""Checks of the request target and header size, and the idle timeout of requests that bypass aiohttp."""

import pytest

from quorate.api.sockets import Timeouts
from quorate_testing.fuzz.sockets import Socket
from tests.support.protocols.http_session import KEY, run

LONG_FIELDS = b"".join([b"X-%d: %b\r\n" % (number, b"a" * 5_000) for number in range(4)])
HEALTH_REQUEST_HEAD = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n"
FAST_PATH_REQUEST = (
    b"POST / HTTP/1.1\r\nHost: localhost\r\nX-Amz-Target: None\r\nContent-Length: 2\r\nAuthorization: AWS4-HMAC-SHA256 "
    b"Credential=a/20260101/eu/dynamodb/aws4_request, SignedHeaders=host, Signature=0\r\n\r\n{}"
)


@pytest.mark.parametrize(
    ("target", "host", "status"),
    [
        (f"http://localhost:1{KEY}?r=1", "localhost", b"200"),
        (f"HTTPS://127.0.0.1{KEY}", "elsewhere.example", b"200"),
        (f"http://elsewhere.example{KEY}", "localhost", b"421"),
        (f"http://localhost{KEY}?r=x", "localhost", b"400"),
    ],
)
def test_the_host_check_uses_the_host_in_an_absolute_url_instead_of_the_host_header(target, host, status):
    async def story(http):
        await http.put()
        reader, _ = await http.raw(f"GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        assert (await reader.readline()).split()[1] == status

    run(story)


def test_oversized_headers_are_refused_before_the_connection_is_handed_to_aiohttp():
    async def story(http):
        socket = Socket()
        socket.connect(http.server())
        socket.feed(HEALTH_REQUEST_HEAD + LONG_FIELDS)
        assert socket.take().startswith(b"HTTP/1.1 431") and socket.settle()

    run(story)


def test_oversized_headers_are_refused_in_a_pipeline():
    async def story(http):
        reader, _ = await http.raw(
            HEALTH_REQUEST_HEAD + b"\r\n" + HEALTH_REQUEST_HEAD + LONG_FIELDS + b"\r\n" + HEALTH_REQUEST_HEAD + b"\r\n"
        )
        assert [reply[:3] for reply in (await reader.read()).split(b"HTTP/1.1 ")[1:]] == [b"200", b"431"]

    run(story)


def test_the_idle_timer_of_aiohttp_does_not_apply_to_fast_path_requests():
    async def story(http):
        reader, writer = await http.raw(b"")
        for _ in range(50):
            writer.write(FAST_PATH_REQUEST)
            assert b"UnknownOperation" in await reader.readuntil(b"}")

    run(story, timeouts=Timeouts(idle_ms=0.1))  # Only the HTTP library's clock advances.
