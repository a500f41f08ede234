"""A link turns to a node's admin port when the main port is full or silent, and trusts only that node's."""

from collections.abc import Callable

import pytest

from quorate.base.errors import Unavailable
from quorate.cli.connections import link
from quorate.cli.connections.link import Link
from quorate.net.address import split_address
from tests.unit.cli.scripted_node import ScriptedNode

FULL = b"-ERR max number of clients reached\r\n"
MakeNode = Callable[..., ScriptedNode]


@pytest.fixture
def main(node: MakeNode, monkeypatch: pytest.MonkeyPatch) -> ScriptedNode:
    monkeypatch.setattr(link, "_crowded_addresses", set())
    return node(b"+main\r\n")


@pytest.fixture
def make_admin(node: MakeNode, main: ScriptedNode, monkeypatch: pytest.MonkeyPatch) -> MakeNode:
    def make(port_offset: int = 0) -> ScriptedNode:
        port = split_address(main.address)[1] + port_offset
        admin = node(lambda command: b":%d\r\n" % port if command == [b"KV.MAINPORT"] else b"+admin\r\n")
        monkeypatch.setattr(link, "admin_address", lambda _: admin.address)
        return admin

    return make


def who_answers(main: ScriptedNode) -> bytes:
    with Link(main.address, "secret") as connection:
        return connection.command("KV.STATUS")


@pytest.mark.parametrize("reply", [b"+PONG\r\n", b"-NOAUTH Authentication required.\r\n"])
def test_a_main_port_that_answers_is_used(main, make_admin, monkeypatch, reply):
    monkeypatch.setattr(link, "_PROMPT_S", 5)
    admin, main.ping_reply = make_admin(), reply
    assert who_answers(main) == b"main"
    assert admin.commands == []


@pytest.mark.parametrize("reply", [FULL, b""], ids=["full", "silent"])
def test_the_admin_port_replaces_a_crowded_main_port_while_it_answers(main, make_admin, monkeypatch, reply):
    monkeypatch.setattr(link, "_PROMPT_S", 0.02)
    admin, main.ping_reply = make_admin(), reply
    assert who_answers(main) == b"admin"
    assert [command[0] for command in admin.commands] == [b"KV.MAINPORT", b"AUTH", b"KV.STATUS"]
    main.ping_reply = b"+PONG\r\n"
    assert who_answers(main) == b"admin"
    admin.stop()
    assert who_answers(main) == b"main"


def test_another_nodes_admin_port_gets_neither_password_nor_command(main, make_admin):
    admin, main.ping_reply = make_admin(port_offset=4_000), FULL
    assert who_answers(main) == b"main"
    assert admin.commands == [[b"KV.MAINPORT"]]


def test_a_refused_connection_is_no_sign_of_a_crowd(main, make_admin):
    admin = make_admin()
    main.stop()
    with pytest.raises(Unavailable, match="refused"):
        who_answers(main)
    assert admin.commands == []
