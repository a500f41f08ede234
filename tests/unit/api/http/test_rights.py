"""Rights on the HTTP port: the right that each route needs, and what a refusal reveals."""

import logging

import pytest

from quorate.api.http.routes import ROUTES
from quorate.api.logins import FAILURES_WITHOUT_DELAY
from quorate.data.rights import Need
from quorate.metadata.users import User
from tests.support.protocols.http_session import KEY, Session, run
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER, basic_auth_header, make_password_hash, user

pytestmark = pytest.mark.cheap_cases

JSON_CONTENT_TYPE = "application/json"


def test_every_route_that_makes_a_change_needs_a_right() -> None:
    unchecked = [route.name for route in ROUTES if route.need is Need.NOTHING and route.changes]
    assert unchecked == ["runCommands", "previewCommands"], "only these check each command (test_commands.py)"


@pytest.mark.sample(15)
@pytest.mark.parametrize("route", [route for route in ROUTES if not route.open], ids=lambda route: route.name)
def test_each_route_checks_its_required_right(route: object) -> None:
    """An application's user calls every route on a bucket of another application."""
    method, need, path = route.method, route.need, route.path  # type: ignore[attr-defined]
    for parameter, value in (("bucket", "payroll"), ("key", "boss"), ("node", "n1"), ("action", "kill"), ("file", "x")):
        path = path.replace("{" + parameter + "}", value)

    async def story(http: Session) -> None:
        http.server.logins.renew({"shop": SHOP_USER, "anna": user(admin=True)})
        headers = {"Authorization": basic_auth_header("shop"), "Content-Type": JSON_CONTENT_TYPE}
        body = None if method == "GET" else b"{}"
        replies = [await http.ask(method, path, body, headers)]
        await http.ask("PUT", "/v1/buckets/payroll/keys/boss", b"9999", {"Authorization": "Bearer sesame"})
        before = len(http.store.requests)
        replies.append(await http.ask(method, path, body, headers))
        if need is Need.NOTHING:
            assert replies[0].status not in (401, 403)
            return
        assert [reply.status for reply in replies] == [403, 403]
        assert len(http.store.requests) == before
        assert replies[0].json()["detail"] == replies[1].json()["detail"]
        assert "shop" in replies[0].json()["detail"]
        assert (
            await http.ask(method, path, body, {**headers, "Authorization": basic_auth_header("anna")})
        ).status != 403

    run(story, password="sesame")


def test_a_user_can_access_only_permitted_buckets() -> None:
    async def story(http: Session) -> None:
        http.server.logins.renew({"shop": SHOP_USER})
        for authorization in (basic_auth_header("shop"), f"Bearer shop:{PASSWORD}"):
            assert (await http.put(Authorization=authorization)).status == 204
            assert (await http.get(Authorization=authorization)).body == b"milk"
        assert (await http.get("/v1/buckets/catalog/keys", Authorization=basic_auth_header("shop"))).status == 200
        assert (
            await http.get("/v1/buckets/catalog/range?prefix=%7Ba%7D", Authorization=basic_auth_header("shop"))
        ).status == 200
        assert (
            await http.get("/v1/buckets/payroll/range?prefix=%7Ba%7D", Authorization=basic_auth_header("shop"))
        ).status == 403
        assert (await http.put("/v1/buckets/catalog/keys/x", Authorization=basic_auth_header("shop"))).status == 403
        assert (await http.get(Authorization=basic_auth_header("shop", "wrong"))).status == 401
        http.server.logins.renew({})
        assert (await http.get(Authorization=basic_auth_header("shop"))).status == 401

    run(story, password="sesame")


@pytest.mark.parametrize("users", [{}, {"shop": user(read=("carts",)), "eve": user(read=("carts",))}])
def test_rights_that_are_revoked_while_a_body_arrives_are_enforced(users: dict[str, User]) -> None:
    """A body can take arbitrarily long to arrive, so the rights must be checked again once it is complete."""

    async def story(http: Session) -> None:
        http.server.logins.renew({"shop": SHOP_USER, "eve": user(admin=True)})
        began = []
        for name, path, body in (("shop", KEY, b"late"), ("eve", "/v1/buckets/carts", b'{"ttl": 60}')):
            head = (
                f"PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: {JSON_CONTENT_TYPE}\r\nContent-Length: "
                f"{len(body)}"
            )
            data = f"{head}\r\nAuthorization: {basic_auth_header(name)}\r\n\r\n".encode()
            began.append((*await http.raw(data + body[:1]), body[1:]))
        await http.until(lambda: sum(client._body_since_ms is not None for client in http.server.clients) == 2)
        http.server.logins.renew(users)
        for reader, writer, rest in began:
            writer.write(rest)
            assert (await reader.readline()).split()[1] == (b"403" if users else b"401")
        assert http.store.requests == []

    run(story, password="sesame")


def test_each_login_on_a_keep_alive_connection_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)

    async def story(http: Session) -> None:
        users = {"shop": SHOP_USER, "hr": user(write=("carts",))}
        http.server.logins.renew(users)
        for name in ("shop", "shop", "hr"):
            assert (await http.get(Authorization=basic_auth_header(name))).status == 404
        newer = User(
            SHOP_USER.read, SHOP_USER.write, False, [*users["hr"].passwords, make_password_hash("another password", 2)]
        )
        http.server.logins.renew({**users, "hr": newer})
        assert (await http.get(Authorization=basic_auth_header("hr"))).status == 404
        assert len(http.server.clients) == 1

    run(story, password="sesame")
    found = [record.getMessage() for record in caplog.records if record.name == "quorate.audit"]
    assert found == [
        "login user=shop address=127.0.0.1 result=ok",
        "login user=hr address=127.0.0.1 result=ok",
        'login user=hr address=127.0.0.1 result="ok, with the old password"',
    ]


def test_a_flood_of_password_guesses_gets_429_with_a_retry_after_header() -> None:
    async def story(http: Session) -> None:
        for number in range(FAILURES_WITHOUT_DELAY):
            assert (await http.get(Authorization=f"Bearer {number}")).status == 401
        for number in range(100):  # Queue up other guesses from the same address.
            http.server.logins.check(b"default", b"%d" % number, "127.0.0.1:1", lambda outcome: None)
        reply = await http.get(Authorization="Bearer guess")
        assert reply.status == 429 and int(reply.headers["Retry-After"]) > 0

    run(story, password="sesame")


def test_operators_actions_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)

    async def story(http: Session) -> None:
        await http.post("/v1/cluster/leave", {"node": "n9"})
        await http.ask("PUT", "/v1/buckets/carts", b'{"ttl": 9}', {"Content-Type": JSON_CONTENT_TYPE})

    run(story)
    refused, done = [record.getMessage() for record in caplog.records if record.name == "quorate.audit"]
    assert refused.startswith("action user=default address=127.0.0.1:")
    assert "POST /v1/cluster/leave" in refused and "n9" in refused and "no node is called" in refused
    assert done.endswith("result=ok") and "ttl" in done
