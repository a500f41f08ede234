"""An old password is dropped only if no client on any node may still use it."""

import json

import pytest

from quorate.api.password_uses import BRIEF_CONNECTION_MS
from quorate.api.resp.server import RespServer
from quorate.interface.calls.access import RECENT_USE_MS
from quorate.metadata.users import User
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols import http_session
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.protocols.resp_session import FakeTransport
from tests.support.protocols.user_examples import PASSWORD, as_argument, basic_auth_header, make_password_hash

NEW_PASSWORD = "another password"
NEW_HASH = make_password_hash(NEW_PASSWORD, 2)


class Rotation:
    """Three nodes, and the admin `shop`, who has `PASSWORD`."""

    def __init__(self) -> None:
        self.cluster = SmallCluster(3)
        self.servers = {}
        for number, node in self.cluster.nodes.items():
            server = self.servers[number] = RespServer(node, node.ports.clock, self.cluster.ports[number])
            node.watch_ring(lambda _, node=node, server=server: server.logins.renew(node.view.metadata.users))
        self.operator = ClusterClient(self.cluster, self.servers[1])
        self.operator.call("KV.USER", "SET", "shop", '{"admin": true}', as_argument(make_password_hash()))

    def log_in(self, node: int, password: str = PASSWORD) -> ClusterClient:
        client = ClusterClient(self.cluster, self.servers[node])
        assert client.call("AUTH", "shop", password) == b"OK"
        return client

    def add_password(self) -> None:
        self.operator.call("KV.USER", "SET", "shop", "{}", as_argument(NEW_HASH))

    def use(self):
        return json.loads(self.operator.call("KV.USERS"))["shop"].get("old_password")

    def drops_old(self, **more: bool) -> bool:
        reply = self.operator.call("KV.USER", "SET", "shop", json.dumps({"drop_old": True, **more}))
        assert isinstance(reply, Exception) == (self.use() is not None)
        return not isinstance(reply, Exception)


@pytest.fixture
def rotation(monkeypatch):
    """Gives each connection its own address."""

    def get_extra_info(transport, name, default=None):
        return ("127.0.0.1", id(transport)) if name == "peername" else default

    monkeypatch.setattr(FakeTransport, "get_extra_info", get_extra_info)
    return Rotation()


def test_open_connections_on_all_nodes_keep_the_old_password_valid(rotation):
    idle, subscriber, blocked = [rotation.log_in(node) for node in (1, 2, 3)]
    subscriber.call("SUBSCRIBE", "news")
    rotation.operator.call("KV.BUCKET", "jobs", "conflicts=none")
    blocked.send("BLPOP jobs:q 0")
    rotation.add_password()
    rotation.log_in(2, NEW_PASSWORD)
    rotation.cluster.world.run(BRIEF_CONNECTION_MS)
    use = rotation.use()
    assert (use["connections"], len({one["node"] for one in use["clients"]})) == (3, 3)
    assert not rotation.drops_old()
    assert idle.call("AUTH", "shop", NEW_PASSWORD) == b"OK"
    subscriber.hang_up()
    assert not rotation.drops_old()
    blocked.hang_up()
    rotation.cluster.world.run(100)
    assert rotation.drops_old()


def test_force_cuts_off_the_clients_of_the_old_password(rotation):
    client = rotation.log_in(2)
    rotation.add_password()
    assert rotation.drops_old(force=True)
    rotation.cluster.world.run(100)
    assert client.transport.is_closing()


@pytest.mark.parametrize("cause", ["unreachable", "older release"])
def test_a_node_that_does_not_report_may_have_clients(rotation, cause):
    rotation.add_password()
    if cause == "unreachable":
        rotation.cluster.kill(3)
    else:
        rotation.servers[3].logins.uses.answer = lambda salts: []
    assert len(rotation.use()["unknown_nodes"]) == 1
    assert not rotation.drops_old()
    assert rotation.drops_old(force=True)


@pytest.mark.extended
def test_a_client_that_connects_for_each_request_counts_for_a_while(rotation):
    rotation.add_password()
    rotation.log_in(2).hang_up()
    assert rotation.use()["clients"] == [], "a single login may be a test of the password"
    rotation.log_in(3).hang_up()
    assert not rotation.drops_old()
    rotation.cluster.world.run(RECENT_USE_MS)
    assert rotation.drops_old()


def test_the_operators_own_commands_do_not_keep_the_old_password_valid(rotation):
    rotation.add_password()
    for node in (1, 2):
        rotation.log_in(node).hang_up()
    reply = rotation.log_in(1).call("KV.USER", "SET", "shop", '{"drop_old": true}')
    assert json.loads(reply)["shop"]["passwords"] == 1


def test_an_http_request_counts_for_a_while_after_its_connection_has_closed():
    async def story(http: http_session.Session) -> None:
        logins, old = http.server.logins, make_password_hash()
        logins.renew({"shop": User(admin=True, passwords=[old])})
        await http.ask("GET", "/v1/whoami", None, {"Authorization": basic_auth_header("shop"), "Connection": "close"})
        await http.until(lambda: not http.server.clients)
        logins.renew({"shop": User(admin=True, passwords=[old, NEW_HASH])})
        reply = await http.ask("GET", "/v1/users", None, {"Authorization": basic_auth_header("shop", NEW_PASSWORD)})
        (client,) = reply.json()["users"][0]["old_password"]["clients"]
        assert (client["host"], client["protocol"]) == ("127.0.0.1", "http")
        http.pass_time(RECENT_USE_MS / 1000)
        assert logins.uses.clients_of([old.salt]) == {old.salt: []}

    http_session.run(story, password="sesame")
