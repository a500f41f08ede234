"""A password that was typed in the wrong place appears in no error and no log."""

import socket

import pytest

import quorate
from quorate.base.errors import CallerError, Unavailable
from quorate.cli.main import run
from tests.support.protocols.resp_session import Session

SECRET = "hunter2"
CLIENT_URL = f"quorate://ann:{SECRET}@{{node}}"  # Valid for the Python client only.
ADDRESSES_WITH_PASSWORD = [
    f"redis://:{SECRET}@{{node}}",
    CLIENT_URL,
    f"quorate://{{node}}?password={SECRET}",
    f"quorate://{{node}},quorates://:{SECRET}@{{node}}",
    f"{SECRET}@{{node}}",
    f"ann:{SECRET},more@{{node}}",
    f"{{node}}:{SECRET}",
    f"{{node}},password={SECRET}",
]


@pytest.fixture
def closed_port(monkeypatch):
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{bound.getsockname()[1]}"
        monkeypatch.setenv("QUORATE_NODE", address)
        yield address


@pytest.mark.parametrize("address", ADDRESSES_WITH_PASSWORD)
def test_a_password_in_an_address_is_not_shown(capsys, closed_port, address):
    error = Unavailable if address == CLIENT_URL else CallerError
    address = address.format(node=closed_port)
    with pytest.raises(error) as refused:
        quorate.connect(address, timeout_ms=50)
    assert run(["get", "b", "k", "--node", address]) == run(["export", "b", "--node", address, "--json"]) == 1
    assert SECRET not in str(refused.value) + capsys.readouterr().err


@pytest.mark.parametrize(
    "arguments",
    [
        ["status", "--user", SECRET],
        ["user", "set", "ann", SECRET],
        ["user", "password", "ann", SECRET],
        ["status", ADDRESSES_WITH_PASSWORD[0]],
        [ADDRESSES_WITH_PASSWORD[0]],
        ["import", "b", ADDRESSES_WITH_PASSWORD[0]],
        ["import", f"redis://:{SECRET}/x@{{node}}"],
        ["backup", f"s3://key:{SECRET}@bucket"],
        ["put", "b", "k", "--file", f"https://ann:{SECRET}@{{node}}/x"],
    ],
)
def test_a_password_on_the_command_line_is_not_shown(capsys, closed_port, arguments):
    assert run([word.format(node=closed_port) for word in arguments]) in (1, 2)
    assert SECRET not in capsys.readouterr().err


@pytest.mark.parametrize("login", [("AUTH", SECRET, "ann"), ("HELLO", 3, "AUTH", f"ann:{SECRET}", "")])
def test_a_password_given_as_a_user_name_is_not_shown(caplog, login):
    session = Session(password="sesame")
    session.raw(*login)
    assert "user=(unknown)" in caplog.text and SECRET not in caplog.text


def test_a_password_given_as_an_option_of_hello_is_not_shown():
    assert SECRET not in Session().error("HELLO", 3, SECRET)


def test_the_audit_log_shows_no_password_from_the_url_of_a_request(caplog):
    audit = Session().connection.server.logins.audit
    audit.action("ann", "127.0.0.1:1", f"PUT http://ann:{SECRET}@node/buckets/b?password={SECRET}&n=3", "ok")
    assert "node/buckets/b" in caplog.text and SECRET not in caplog.text


def test_a_password_given_as_a_users_rights_is_not_shown(caplog):
    Session().error("KV.USER", "SET", "ann", SECRET)
    assert "KV.USER SET ann" in caplog.text and SECRET not in caplog.text
