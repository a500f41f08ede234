"""POST /v1/commands: Redis commands with the rights of the HTTP request's user."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp
import msgspec
import pytest

from quorate.api.http.handlers.commands import REPLY_BYTES_MAX
from quorate.api.resp.server import RespServer
from quorate.interface.store import KeysPage
from tests.support.protocols.http_session import Reply, Session, run
from tests.support.protocols.user_examples import SHOP_USER, basic_auth_header


def run_with_redis(story: Callable[[Session], Awaitable[None]], **options: Any) -> None:
    async def with_redis(http: Session) -> None:
        http.scheduler.call_soon = asyncio.get_running_loop().call_soon  # type: ignore[method-assign,assignment]
        http.server.logins.renew({"shop": SHOP_USER})
        redis = RespServer(http.store, http.clock, http.scheduler, logins=http.server.logins, **options)
        http.server.redis = redis
        await story(http)
        assert not redis.connections

    run(with_redis, password="sesame")


async def post_commands(http: Session, *lines: str, **headers: str) -> Reply:
    body = msgspec.json.encode({"commands": [line.split() for line in lines]})
    usual = {"Authorization": "Bearer sesame", "Content-Type": "application/json"}
    return await http.ask("POST", "/v1/commands", body, usual | headers)


def test_commands_run_in_order_on_one_connection() -> None:
    async def story(http: Session) -> None:
        reply = await post_commands(http, "SELECT 2", "MULTI", "SET a 1", "EXEC", "GET a", "NOPE", "SET b 2")
        first, _, last = reply.json()["resp"].partition("-ERR unknown command")
        assert first == "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n$1\r\n1\r\n" and last.endswith("\r\n+OK\r\n")
        assert (await post_commands(http, "GET a")).json() == {"resp": "$-1\r\n", "truncated": False}
        assert (await post_commands(http, *["INCR n"] * 1_000)).json()["resp"].endswith(":1000\r\n")

    run_with_redis(story)


def test_commands_over_http_have_the_same_rights_as_on_a_redis_connection(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    denied = ("GET payroll:boss", "SET catalog:x 1", "CONFIG GET *", "KV.DROP carts", "COPY payroll:boss carts:b")

    async def story(http: Session) -> None:
        await post_commands(http, "SET payroll:boss 9999")
        lines = ("ACL WHOAMI", "SET carts:a 1", *denied, "KEYS *")
        replies = (
            (await post_commands(http, *lines, Authorization=basic_auth_header("shop"))).json()["resp"].split("\r\n")
        )
        assert replies[:3] == ["$4", "shop", "+OK"]
        assert [reply.split()[0] for reply in replies[3:8]] == ["-NOPERM"] * len(denied)
        assert replies[8:] == ["*1", "$7", "carts:a", ""]
        assert (await post_commands(http, "PING", Authorization=basic_auth_header("shop", "wrong"))).status == 401

    run_with_redis(story)
    assert sum("denied user=shop address=127.0.0.1" in record.getMessage() for record in caplog.records) == len(denied)


def test_a_web_page_of_another_origin_cannot_run_commands() -> None:
    async def story(http: Session) -> None:
        assert (await post_commands(http, "SET a 1", Origin="http://elsewhere.example")).status == 403
        assert (await post_commands(http, "SET a 1", **{"Content-Type": "text/plain"})).status == 415
        assert (await post_commands(http, "GET a", Origin=f"http://127.0.0.1:{http.port}")).json()["resp"] == "$-1\r\n"

    run_with_redis(story)


def test_a_command_that_needs_a_persistent_connection_is_refused_before_any_command_runs() -> None:
    refused = (
        *("blpop q 0", "BZMPOP 0 1 z MIN", "BLMOVE a b LEFT LEFT 0", "XREAD block 0 STREAMS s $"),
        *("XREADGROUP GROUP streams c BLOCK 0 STREAMS s >", "SUBSCRIBE c", "psubscribe *", "SSUBSCRIBE c"),
        *("AUTH default sesame", "HELLO 3", "RESET", "QUIT", "CLIENT reply off"),
    )

    async def story(http: Session) -> None:
        for line in refused:
            reply = await post_commands(http, "SET a 1", line)
            assert reply.status == 400 and reply.json()["detail"].startswith(line.split()[0].upper())
        assert (await post_commands(http, "GET a")).json()["resp"] == "$-1\r\n"
        assert (await post_commands(http, "XREAD STREAMS block 0")).status == 200

    run_with_redis(story)


def test_long_replies_are_cut_off_and_later_commands_still_run() -> None:
    async def story(http: Session) -> None:
        reply = (await post_commands(http, f"SETRANGE a {REPLY_BYTES_MAX} x", "GET a", "SET b 1")).json()
        assert reply["truncated"] and len(reply["resp"]) <= REPLY_BYTES_MAX
        assert (await post_commands(http, "GET b")).json()["resp"] == "$1\r\n1\r\n"

    run_with_redis(story)


def test_the_redis_client_limit_applies_to_commands_over_http() -> None:
    async def story(http: Session) -> None:
        assert (await post_commands(http, "PING")).status == 503

    run_with_redis(story, connections_max=0)


@pytest.mark.extended
def test_a_listing_stops_when_its_http_client_leaves() -> None:
    async def story(http: Session) -> None:
        def endless(request, reply):
            for connection in list(http.server.connections):
                if connection.transport is not None:
                    connection.transport.abort()
            asyncio.get_running_loop().call_later(0.01, reply, KeysPage([], "more"))

        http.store.keys = endless
        with pytest.raises(aiohttp.ServerDisconnectedError):
            await post_commands(http, "KEYS *", "SET a 1")
        await http.until(lambda: not http.server.redis.connections)
        assert (await post_commands(http, "EXISTS a")).json()["resp"] == ":1\r\n"

    run_with_redis(story)
