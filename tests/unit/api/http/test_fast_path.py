"""Requests on the fast path, which bypasses aiohttp, get the same parsing and limits as all others."""

import asyncio
import json
from typing import Any

import pytest

from quorate.api.dynamodb import service
from quorate.api.http.direct import parse_head
from quorate.base import steps
from tests.support.protocols.http_session import Session, run
from tests.support.protocols.user_examples import SHOP_USER, basic_auth_header

AUTHORIZATION_HEADER = (
    "AWS4-HMAC-SHA256 Credential=a/20260101/eu/dynamodb/aws4_request, SignedHeaders=host, Signature=0"
)


def encode_request(body: str = "[1]", more: str = "", host: str = "localhost") -> bytes:
    fields = f"Host: {host}\r\nX-Amz-Target: T.Echo\r\nAuthorization: {AUTHORIZATION_HEADER}\r\n{more}"
    return f"POST / HTTP/1.1\r\n{fields}Content-Length: {len(body)}\r\n\r\n{body}".encode()


async def read_response(reader: asyncio.StreamReader) -> tuple[dict[bytes, bytes], Any]:
    line, *fields = (await reader.readuntil(b"\r\n\r\n")).lower().splitlines()[:-1]
    head = {b"": line} | {name: value for name, _, value in (field.partition(b": ") for field in fields)}
    document = json.loads(await reader.readexactly(int(head[b"content-length"])))
    return head, document.get("echo", document)


@pytest.fixture
def held(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Make each operation echo its body. A body of `[0]` first waits until the test calls the callback that it adds to
    the returned list."""
    waiting: list[Any] = []

    async def respond(call: Any, target: str, body: bytes) -> service.Reply:
        if body == b"[0]":
            await steps.Wait[None](waiting.append)
        return service.Reply(200, {"echo": json.loads(body)})

    monkeypatch.setattr(service, "respond", respond)
    return waiting


@pytest.mark.parametrize(
    "more",
    [
        "Transfer-Encoding: chunked\r\n",
        "content-length: 3\r\n",
        "Connection: close\r\n",
        "Expect: 100-continue\r\n",
        "A : b\r\n",
        "A: b \r\n",
        "A: b\r\n c\r\n",
        "A: b\nC: d\r\n",
        "A: é\r\n",
        f"A: {'b' * 5_000}\r\n",
    ],
    ids=range(10),
)
def test_an_unusual_request_falls_back_from_the_fast_path_to_the_http_library(more: str) -> None:
    assert parse_head(encode_request()) is not None
    assert parse_head(encode_request(more=more)) is None


@pytest.mark.parametrize("cut", [5, -3, -1, 10_000])
def test_a_request_in_two_pieces_gets_the_same_reply_on_the_fast_path_and_the_slow_path(
    held: list[Any], cut: int
) -> None:
    async def story(http: Session) -> None:
        reader, writer = await http.raw(encode_request()[:cut])
        await http.get("/healthz")  # By now the server has read the first piece.
        writer.write(encode_request()[cut:])
        head, body = await read_response(reader)
        writer.write(encode_request(more="A: b \r\n"))
        other_head, other_body = await read_response(reader)
        assert (head.keys(), head[b""], body) == (other_head.keys(), other_head[b""], other_body)

    run(story)


def test_pipelined_requests_are_answered_in_order(held: list[Any]) -> None:
    async def story(http: Session) -> None:
        reader, writer = await http.raw(encode_request("[0]"))
        await http.until(lambda: bool(held))
        writer.write(encode_request("[1]") + encode_request("[2]"))
        await http.get("/healthz")
        held.pop()(None)
        writer.write(encode_request("[3]"))
        assert [(await read_response(reader))[1] for _ in range(4)] == [[0], [1], [2], [3]]

    run(story)


def test_a_closing_server_first_answers_the_running_request(held: list[Any]) -> None:
    async def story(http: Session) -> None:
        reader, _ = await http.raw(encode_request("[0]"))
        await http.until(lambda: bool(held))
        http.pass_time(3_600)
        http.server.close()
        held.pop()(None)
        assert ((await read_response(reader))[1], await reader.read()) == ([0], b"")

    run(story)


@pytest.mark.parametrize(
    ("host", "more", "status"),
    [
        ("dynamodb:7501", "", b"200"),
        ("host.docker.internal:7501", "X-Request-Id: 1\r\n", b"200"),
        ("example.org", "Origin: http://example.org\r\n", b"421"),
        ("localhost", "Origin: http://example.org\r\n", b"403"),
        ("localhost", "Origin: null\r\n", b"403"),
        ("localhost", "Origin: http://localhost\r\n", b"200"),
    ],
)
def test_only_browser_requests_need_a_known_host_name(held: list[Any], host: str, more: str, status: bytes) -> None:
    async def story(http: Session) -> None:
        reader, _ = await http.raw(encode_request(more=more, host=host))
        assert (await read_response(reader))[0][b""].split()[1] == status

    run(story)


def test_dynamodb_requests_from_the_console_use_a_login_instead_of_a_signature(monkeypatch: pytest.MonkeyPatch) -> None:
    async def respond(call: Any, target: str, body: bytes) -> service.Reply:
        return service.Reply(200, {"user": call.session.account.name})

    async def story(http: Session) -> None:
        async def post(**headers: str) -> Any:
            return await http.ask("POST", "/", b"{}", {"Host": "localhost", "X-Amz-Target": "T.Echo", **headers})

        http.server.logins.renew({"shop": SHOP_USER})
        own, user = {"Origin": "http://localhost"}, {"Authorization": basic_auth_header("shop")}
        assert (await post(**own, **user)).json() == {"user": "shop"}
        assert (await post(**own)).status == 401
        assert (await post(**own, Authorization="Bearer wrong")).status == 401
        assert (await post(Origin="http://example.org", **user)).status == 403
        assert (await post(**user)).status == 400

    monkeypatch.setattr(service, "respond", respond)
    run(story, password="sesame")


def test_a_foreign_origin_or_a_stalled_body_closes_the_connection(held: list[Any]) -> None:
    async def story(http: Session) -> None:
        slow, _ = await http.raw(encode_request()[:-1])
        foreign, _ = await http.raw(encode_request(host="example.org", more="Origin: http://example.org\r\n"))
        assert b" 421 " in await foreign.read()
        http.pass_time(3_600)
        assert await slow.read() == b""

    run(story)
