"""Connections that never authenticated kept clients out.

Each could stay for ten seconds, so 410 new ones a second filled the client port for good. Now the oldest of them goes
when another client connects. Clients that have authenticated are never closed for that. (The peer port has the same
rule: `test_strangers_are_bounded` in `tests/integration/test_peer_refusals.py`.)
"""

from __future__ import annotations

import asyncio

import pytest

from tests.unit import http_session
from tests.unit.resp_session import Session

PLACES = 5


@pytest.mark.parametrize("password", [None, "sesame"])
def test_strangers_make_room_for_clients(password: str | None) -> None:
    first = Session(password=password, connections_max=PLACES)

    def enter(client: Session) -> Session:
        if password is not None:
            assert client.call("AUTH", password) == b"OK"
        assert client.call("PING") == b"PONG"
        return client

    known = [enter(first)]
    for _ in range(PLACES - 1):
        strangers = [Session(server=first.server) for _ in range(3 * PLACES)]
        assert strangers[0].transport.aborted
        assert not strangers[-1].transport.closed
        known.append(enter(Session(server=first.server)))
    assert len(first.server.connections) == PLACES
    assert not any(client.transport.closed for client in known)
    last = Session(server=first.server)
    assert str(last.replies()[0]) == "ERR max number of clients reached"
    assert enter(known[0]).call("RESET") == b"RESET"
    if password is not None:
        assert not Session(server=first.server).transport.closed
        assert known[0].transport.aborted, "who gives up its authentication is a stranger again"


def test_strangers_make_room_for_http_clients() -> None:
    request = b"GET /v1/buckets/carts/keys/alice HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer sesame\r\n\r\n"

    async def story(http: http_session.Session) -> None:
        known, writer = await http.raw(request)
        assert b"404" in await known.readline()
        strangers = [await http.raw(b"") for _ in range(PLACES + 2)]
        await http.until(lambda: len(http.server.clients) == PLACES)
        newcomer, _ = await http.raw(request)
        assert b"404" in await newcomer.readline()
        writer.write(request)
        await known.readuntil(b"HTTP/1.1 404")
        with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
            await strangers[0][0].readexactly(1)

    http_session.run(story, password="sesame", connections_max=PLACES)
