"""Refused credentials are reported immediately and not resent. The client continues while another node accepts them."""

import asyncio
import json
from collections.abc import Callable
from time import monotonic
from typing import Any

import pytest

from quorate.base.errors import CallerError, Overloaded
from quorate.base.limits import LOGIN_PATIENCE_MS
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Link, PasswordRefused
from quorate.client.connections.sockets import Connection
from quorate.interface.calls.members import ListMembers
from quorate.interface.reports.documents import MembersDocument
from tests.support.protocols.client_fakes import NEVER_REPLY, FakeCluster, FakeNode, encode_bulk_string
from tests.support.protocols.client_flavours import connected_client
from tests.support.protocols.partial_replies import filled

both_clients = pytest.mark.parametrize("flavour", ["sync", "async"])
TOO_MANY_GUESSES_REPLY = b"-OVERLOADED retry-after-ms=5000 too many wrong passwords from this address\r\n"


def refuse_passwords(node: FakeNode, reply: bytes = b"-WRONGPASS wrong password\r\n", delay_s: float = 0.0) -> None:
    """Make `node` refuse every password from now on."""

    def answer(session: Any, arguments: list[bytes]) -> object:
        node.commands.append(arguments)
        said = reply if arguments[0] == b"AUTH" else b"-NOAUTH Authentication required.\r\n"
        if not delay_s or arguments[0] == b"PING":
            return said
        asyncio.get_running_loop().call_later(delay_s, session.transport.write, said)
        return NEVER_REPLY

    node.answer = answer  # type: ignore[method-assign]


def count_logins_per_node(cluster: FakeCluster) -> list[int]:
    return [len(node.sent(b"AUTH")) for node in cluster.nodes]


def restart_all_nodes(cluster: FakeCluster, change: Callable[[FakeNode], None]) -> None:
    for index, node in enumerate(cluster.nodes):
        cluster.kill(index)
        node.commands.clear()
        change(node)
        cluster.revive(index)


@pytest.mark.slow
@both_clients
def test_a_wrong_password_is_tried_once_per_node_and_gives_a_short_error(flavour: str) -> None:
    async def main(cluster: FakeCluster) -> None:
        for node in cluster.nodes:
            refuse_passwords(node, delay_s=0.6)
        with pytest.raises(CallerError) as caught:
            async with connected_client(flavour, cluster.seeds, password="wrong"):
                pass
        assert str(caught.value) == "wrong password, or no such user"
        assert count_logins_per_node(cluster) == [1, 1, 1]

    with FakeCluster(3, password="secret") as cluster:
        asyncio.run(main(cluster))


@both_clients
def test_a_node_that_lacks_the_new_password_does_not_stop_the_client(flavour: str) -> None:
    async def main(cluster: FakeCluster) -> None:
        refuse_passwords(cluster.nodes[0])
        async with connected_client(flavour, cluster.seeds, password="secret") as db:
            for index in range(40):
                await db.bucket("b").put(f"k{index}", b"")
        assert count_logins_per_node(cluster)[0] <= 2, "one of the seed, and one of the member"

    with FakeCluster(3, password="secret") as cluster:
        asyncio.run(main(cluster))


@both_clients
def test_a_silent_seed_does_not_make_connect_wait_for_the_whole_login_timeout(flavour: str) -> None:
    async def main(cluster: FakeCluster) -> None:
        cluster.nodes[0].answer = lambda *_: NEVER_REPLY  # type: ignore[method-assign]
        began = monotonic()
        async with connected_client(flavour, cluster.seeds, password="secret"):
            assert monotonic() - began < LOGIN_PATIENCE_MS / 1000

    with FakeCluster(3, password="secret") as cluster:
        asyncio.run(main(cluster))


@both_clients
def test_calls_fail_immediately_once_all_nodes_refuse_a_password_that_they_accepted_before(flavour: str) -> None:
    async def main(cluster: FakeCluster) -> None:
        async with connected_client(flavour, cluster.seeds, password="secret", timeout_ms=10_000) as db:
            await db.bucket("b").put("k", b"")
            restart_all_nodes(cluster, refuse_passwords)
            began = monotonic()
            for _ in range(20):
                with pytest.raises(CallerError, match=r"^wrong password, or no such user$"):
                    await db.bucket("b").get("k")
            assert monotonic() - began < 3
            assert max(count_logins_per_node(cluster)) <= 2

    with FakeCluster(3, password="secret") as cluster:
        asyncio.run(main(cluster))


@both_clients
def test_the_rate_limit_on_password_guesses_is_reported_to_the_caller(flavour: str) -> None:
    async def main(cluster: FakeCluster) -> None:
        for node in cluster.nodes:
            refuse_passwords(node, TOO_MANY_GUESSES_REPLY)
        with pytest.raises(Overloaded, match=r"^too many wrong passwords .*; retry in 5000 ms$") as caught:
            async with connected_client(flavour, cluster.seeds, password="wrong"):
                pass
        assert caught.value.retry_after_ms == 5_000
        assert count_logins_per_node(cluster) == [1, 1, 1]

    with FakeCluster(3, password="secret") as cluster:
        asyncio.run(main(cluster))


@pytest.mark.parametrize(
    ("reply", "error", "words"),
    [
        (b"-WRONGPASS wrong\r\n", CallerError, "the password is wrong, or there is no such user"),
        (TOO_MANY_GUESSES_REPLY, Overloaded, "too many wrong passwords from this address; retry in 5000 ms"),
    ],
)
def test_a_cli_command_tries_a_wrong_password_once_per_node(
    monkeypatch: pytest.MonkeyPatch, reply: bytes, error: type[Exception], words: str
) -> None:
    # Pretend that unread data is waiting, as TLS session tickets do after a handshake. The CLI must not reconnect.
    monkeypatch.setattr(Connection, "usable", lambda _: False)
    with FakeCluster(3, password="secret") as cluster:
        for node in cluster.nodes:
            refuse_passwords(node, reply)
        with pytest.raises(error) as caught:
            Link(cluster.seeds, "wrong", patience_ms=1_000)
        assert str(caught.value) == words
        assert count_logins_per_node(cluster) == [1, 1, 1]


def test_a_cli_command_uses_the_node_that_accepts_its_password() -> None:
    with FakeCluster(3, password="secret") as cluster:
        refuse_passwords(cluster.nodes[0])
        with Link(cluster.seeds, "secret") as link:
            assert link.command("PING") == b"PONG"
        assert count_logins_per_node(cluster) == [1, 1, 0]


def test_a_cli_command_that_follows_a_plan_skips_nodes_that_refuse_its_password() -> None:
    with FakeCluster(3, password="secret") as cluster:
        addresses = [{"client_address": node.address} for node in cluster.nodes]
        members = json.dumps(filled(MembersDocument, {"members": addresses}))
        for node in cluster.nodes:
            node.script = lambda arguments: encode_bulk_string(members) if arguments[0] == b"KV.MEMBERS" else None
        with ClusterLink(cluster.nodes[0].address, "secret") as link:
            link.learn_members()
            cluster.kill(0)
            refuse_passwords(cluster.nodes[0])
            cluster.nodes[0].commands.clear()
            cluster.revive(0)
            for _ in range(5):
                link.ask_any_member(ListMembers())
            assert count_logins_per_node(cluster)[0] == 1
            for index in (1, 2):
                cluster.kill(index)
                refuse_passwords(cluster.nodes[index])
                cluster.revive(index)
            with pytest.raises(PasswordRefused):
                for _ in range(2):
                    link.ask_any_member(ListMembers())
