"""Long reads over HTTP stop when their client closes the connection."""

import asyncio

import pytest

from quorate.api.dynamodb import service
from quorate.api.sockets import traffic_ages
from quorate.base.failure import Failure
from quorate.data import listing
from quorate.data.run_command import outcome_of
from quorate.data.tables import reads
from quorate.interface.store import KeysPage, KeysRequest
from tests.support.protocols.http_session import run

SCAN = (
    b"POST / HTTP/1.1\r\nHost: localhost\r\nX-Amz-Target: T.Scan\r\nContent-Length: 2\r\nAuthorization: "
    b"AWS4-HMAC-SHA256 Credential=a/20260101/eu/dynamodb/aws4_request, SignedHeaders=host, Signature=0\r\n\r\n{}"
)
SEARCH = b"GET /v1/entries HTTP/1.1\r\nHost: localhost\r\n\r\n"


@pytest.mark.parametrize("request_bytes", [SCAN, SEARCH], ids=["DynamoDB", "HTTP"])
def test_an_endless_listing_ends_with_its_connection(monkeypatch, request_bytes):
    pages = []
    outcomes = []

    async def read(session, *arguments):
        source = reads.Listing(session, KeysRequest(b"b"))
        outcomes.append(await outcome_of(session, reads.read_page(session, source, None, None, 1)))
        return [], ""

    async def respond(call, target, body):
        await read(call.session)
        return service.Reply(200, {})

    monkeypatch.setattr(service, "respond", respond)
    monkeypatch.setattr(listing, "scan", read)

    async def story(http):
        http.scheduler.call_soon = asyncio.get_running_loop().call_soon
        http.store.keys = lambda request, reply: (pages.append(request), reply(KeysPage([], "more")))
        _, writer = await http.raw(request_bytes)
        await http.until(lambda: len(pages) > 3)
        http.clock.monotonic += 100
        # A close right after the request could be a half-close.
        transport = next(iter(http.server.clients)).transport
        await http.until(lambda: (ages := traffic_ages(transport)) is None or ages.data_ms >= 60)
        writer.close()
        await http.until(lambda: outcomes)
        assert isinstance(outcomes[0], Failure)

    run(story)
