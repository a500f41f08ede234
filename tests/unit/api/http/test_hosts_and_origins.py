"""The HTTP port refuses unknown host names, foreign origins, and clients without the password."""

import base64

import pytest

from quorate.api.http.guard import HostGuard
from quorate.api.http.problems import Problem
from quorate.api.http.routes import ROUTES
from tests.support.protocols.http_session import KEY, Session, run

OWN_ADDRESSES = ["127.0.0.1:7501", "node1.example:7501"]


def status_for_host(guard: HostGuard, host: str | None) -> int:
    try:
        guard.check_host(host)
    except Problem as problem:
        return problem.status
    return 200


@pytest.mark.parametrize(
    "host",
    [
        *("localhost", "LOCALHOST:7501", "localhost.:80", "127.0.0.1:7501", "127.8.9.1", "[::1]:7501", "[::1]"),
        *("node1.example:7501", "node1.example", "Node1.Example:80", "proxy.example"),
    ],
)
def test_a_node_answers_to_its_own_host_names(host: str) -> None:
    guard = HostGuard(OWN_ADDRESSES, ["proxy.example"], protected=False)
    assert [status_for_host(guard, host), status_for_host(guard, host)] == [200, 200]


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("evil.example:7501", 421),
        ("localhost.evil.example", 421),
        ("127.0.0.1.evil.example", 421),
        ("192.0.2.1:7501", 421),
        ("[2001:db8::1]:7501", 421),
        ("[::1", 421),
        ("a" * 5000, 421),
        ("", 400),
        (None, 400),
    ],
)
def test_requests_for_unknown_host_names_are_refused(host: str | None, status: int) -> None:
    guard = HostGuard(OWN_ADDRESSES, [], protected=False)
    assert [status_for_host(guard, host), status_for_host(guard, host)] == [status, status]


def test_a_node_on_all_interfaces_accepts_any_ip_address_as_host_but_not_any_name() -> None:
    guard = HostGuard(["0.0.0.0:7501"], [], protected=True)
    assert status_for_host(guard, "192.0.2.1:7501") == 200
    assert status_for_host(guard, "evil.example") == 421


def test_a_request_for_a_foreign_host_name_reads_nothing_and_changes_nothing() -> None:
    async def story(http: Session) -> None:
        for method in ("GET", "PUT", "DELETE"):
            reply = await http.ask(method, KEY, headers={"Host": "evil.example"})
            assert reply.status == 421
        assert http.store.requests == []
        assert (await http.get("/healthz", Host="10.0.0.9")).status == 200

    run(story)


def test_a_client_with_the_password_may_use_any_host_name() -> None:
    """Scrapers use arbitrary host names. A page that uses DNS rebinding cannot have the password, and its user must not
    be prompted for it."""

    async def story(http: Session) -> None:
        for authorization, status in (("Bearer secret", 200), ("Bearer wrong", 421), ("", 421)):
            reply = await http.get("/metrics", Host="db1.example", Authorization=authorization)
            assert reply.status == status
            assert "WWW-Authenticate" not in reply.headers

    run(story, password="secret")


@pytest.mark.sample(2)
@pytest.mark.parametrize("origin", ["http://evil.example", "null", "http://127.0.0.1:1", "file://", "evil"])
def test_web_pages_of_other_origins_cannot_make_changes(origin: str) -> None:
    async def story(http: Session) -> None:
        changing = [route for route in ROUTES if route.changes]
        assert len(changing) >= 10
        for route in changing:
            path = route.path.replace("{bucket}", "carts").replace("{key}", "alice")
            reply = await http.ask(route.method, path, b"{}", {"Origin": origin, "Content-Type": "application/json"})
            assert reply.status == 403, route.path
        assert http.store.requests == []
        assert (await http.get(Origin=origin)).status == 404, "reading is not refused, and not shared either"

    run(story)


def test_requests_from_our_own_origin_may_make_changes() -> None:
    async def story(http: Session) -> None:
        assert (await http.put(Origin=f"http://127.0.0.1:{http.port}")).status == 204

    run(story)


def test_no_response_allows_cross_origin_access() -> None:
    async def story(http: Session) -> None:
        preflight = await http.ask(
            "OPTIONS", KEY, headers={"Origin": "http://evil.example", "Access-Control-Request-Method": "PUT"}
        )
        assert preflight.status == 405
        assert preflight.headers["Allow"] == "DELETE, GET, HEAD, POST, PUT"
        assert not [name for name in preflight.headers if name.lower().startswith("access-control")]

    run(story)


def basic_auth_header(user: str, password: str) -> str:
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


@pytest.mark.parametrize(
    ("authorization", "status"),
    [
        ("Bearer sésame", 404),
        ("bearer sésame", 404),
        (basic_auth_header("default", "sésame"), 404),
        (basic_auth_header("", "sésame"), 404),
        (basic_auth_header("root", "sésame"), 401),
        (basic_auth_header("default", "wrong"), 401),
        ("Bearer wrong", 401),
        ("Bearer", 401),
        ("Basic !!!", 401),
        ("Basic " + base64.b64encode(b"default").decode(), 401),
        ("Digest sésame", 401),
        (None, 401),
    ],
)
def test_everything_but_health_checks_needs_a_password(authorization: str | None, status: int) -> None:
    async def story(http: Session) -> None:
        headers = {} if authorization is None else {"Authorization": authorization}
        reply = await http.ask("GET", KEY, headers=headers)
        assert reply.status == status
        assert ("WWW-Authenticate" in reply.headers) == (status == 401)
        assert (await http.ask("GET", "/no/such/call", headers=headers)).status == status
        assert (await http.ask("GET", "/openapi.json", headers=headers)).status == (200 if status == 404 else 401)
        for path in ("/healthz", "/readyz"):
            assert (await http.ask("GET", path, headers=headers)).status == 200
        if status == 401:
            assert (await http.ask("PUT", KEY, b"x", headers)).status == 401
            assert http.store.requests == []

    run(story, password="sésame")
