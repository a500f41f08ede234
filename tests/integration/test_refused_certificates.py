"""A node that refuses a client's certificate has done nothing, and every client reports that with the cause."""

import asyncio
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

import pytest
import redis
import uvloop

import quorate
import quorate.aio
from quorate.base.errors import CallerError, Unavailable
from quorate.cli.exit_codes import ERROR, OUTCOME_UNKNOWN
from quorate.client.connections.tls import client_context
from tests.integration.configured_node import ConfiguredNode
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import EVENT_TIMEOUT_S, PATIENT_TIMEOUT_MS, run_cli

pytestmark = pytest.mark.integration

CAUSES_BY_CERTIFICATE: Final = {
    "foreign.pem": "client certificate: it is not from a CA",
    "namesake.pem": "client certificate: it is not from a CA",
    "expired.pem": "client certificate: it has expired",
    "": "needs a client certificate",
}
OPENSSL_CONFIGURATION: Final = (
    "openssl_conf = all\n[all]\nssl_conf = ssl\n[ssl]\nsystem_default = tls\n[tls]\nMaxProtocol = {}\n"
)


class Port(NamedTuple):
    address: str
    folder: Path

    def context(self, certificate: str) -> ssl.SSLContext:
        return client_context(self.folder / "ca.pem", certificate and self.folder / certificate)

    def options(self, certificate: str) -> list[str]:
        own = [f"--certificate={self.folder / certificate}"] if certificate else []
        return [f"--node={self.address}", f"--ca={self.folder / 'ca.pem'}", *own]


@pytest.fixture(scope="module", params=["TLSv1.2", "TLSv1.3"])
def port(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Port]:
    """A node that requires client certificates, and uses this version of TLS."""
    folder = tmp_path_factory.mktemp("refused")
    Authority(folder / "other.pem").issue(folder / "foreign.pem", "client")
    Authority(folder / "ca.crt").issue(folder / "namesake.pem", "client")
    authority = Authority(folder / "ca.pem")
    authority.issue(folder / "valid.pem", "127.0.0.1")
    authority.issue(folder / "expired.pem", "client", expires_in_s=-60)
    (folder / "openssl.cnf").write_text(OPENSSL_CONFIGURATION.format(request.param))
    node = ConfiguredNode(folder)
    node.write(f'tls_certificate = "{folder / "valid.pem"}"\ntls_client_ca = "{authority.path}"\npartitions = 16\n')
    node.process.command[:0] = ["env", f"OPENSSL_CONF={folder / 'openssl.cnf'}"]
    found = Port(node.client_address, folder)
    with closing(node.process):
        node.process.start()
        node.process.wait_for("ready")
        plain = socket.create_connection(("127.0.0.1", int(found.address.rpartition(":")[2])), EVENT_TIMEOUT_S)
        with found.context("valid.pem").wrap_socket(plain, server_hostname="127.0.0.1") as encrypted:
            assert encrypted.version() == request.param
        yield found


@pytest.mark.parametrize("certificate", CAUSES_BY_CERTIFICATE)
def test_a_command_names_the_cause_and_exits_as_not_done(port: Port, certificate: str) -> None:
    for login in ([], ["--password=any"]):
        done = run_cli("put", "shop", "ann", "milk", *port.options(certificate), *login)
        assert CAUSES_BY_CERTIFICATE[certificate] in done.stderr.decode()
        assert done.returncode == ERROR


@pytest.mark.parametrize("certificate", CAUSES_BY_CERTIFICATE)
@pytest.mark.parametrize("password", [None, "any"])
def test_the_python_clients_name_the_cause(port: Port, certificate: str, password: str | None) -> None:
    context, cause = port.context(certificate), CAUSES_BY_CERTIFICATE[certificate]

    async def connect() -> None:
        async with quorate.aio.connect(port.address, password, ssl=context, timeout_ms=PATIENT_TIMEOUT_MS):
            pass

    with pytest.raises(CallerError, match=cause):
        quorate.connect(port.address, password, ssl=context, timeout_ms=PATIENT_TIMEOUT_MS)
    for run in (asyncio.run, uvloop.run):
        with pytest.raises(CallerError, match=cause):
            run(connect())


def test_a_write_is_not_done_if_the_certificate_has_expired_since_the_client_connected(port: Port) -> None:
    context = port.context("valid.pem")
    with quorate.connect(port.address, ssl=context, timeout_ms=PATIENT_TIMEOUT_MS) as db:
        db.bucket("shop").put("bob", "tea")
        context.load_cert_chain(port.folder / "expired.pem")
        files = {"ssl_ca_certs": port.folder / "ca.pem", "ssl_certfile": port.folder / "valid.pem"}
        with redis.Redis.from_url(f"rediss://{port.address}", **files) as operator:
            assert operator.client_kill_filter(_type="normal")
        with pytest.raises(Unavailable, match="it has expired"):
            db.bucket("shop").put("bob", "coffee", timeout_ms=2_000)


def test_an_alert_after_a_write_leaves_its_outcome_unknown(tmp_path: Path) -> None:
    Authority(tmp_path / "ca.pem").issue(tmp_path / "server.pem", "127.0.0.1")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem")

    def serve(listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                answer_put_with_alert(listener.accept()[0], tls)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, args=(listener,), daemon=True).start()
        options = Port(f"127.0.0.1:{listener.getsockname()[1]}", tmp_path).options("")
        done = run_cli("put", "shop", "ann", "milk", *options)
        listener.shutdown(socket.SHUT_RDWR)
    assert b"BAD_RECORD_MAC" in done.stderr
    assert done.returncode == OUTCOME_UNKNOWN


def answer_put_with_alert(client: socket.socket, tls: ssl.SSLContext) -> None:
    """Answer a put with the alert for a damaged record, and the commands before it as done."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    session = tls.wrap_bio(incoming, outgoing, server_side=True)
    with client, suppress(ConnectionError):
        while data := client.recv(65_536):
            incoming.write(data)
            with suppress(ssl.SSLError):
                if b"KV.PUT" not in (command := session.read()):
                    session.write(b"+PONG\r\n" if b"PING" in command else b"+OK\r\n")
                else:
                    incoming.write(b"\x17\x03\x03\x00\x20" + bytes(32))
                    session.read()
            client.sendall(outgoing.read())
