"""A CA that the user names is trusted even if it fails Python's strict checks, as that of `openssl req -x509` does."""

import asyncio
import runpy
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

import quorate
import quorate.aio
from quorate.base.errors import CallerError
from tests.integration.configured_node import ConfiguredNode
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, run_cli
from tests.unit.repository.manifests import CHART_FOLDER

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder with ca.crt, a certificate server.pem from that CA, and foreign.crt."""
    path = tmp_path_factory.mktemp("private")
    Authority(path / "ca.crt", has_key_usage=False).issue(path / "server.pem", "127.0.0.1")
    Authority(path / "foreign.crt", has_key_usage=False)
    return path


@pytest.fixture(scope="module")
def address(folder: Path) -> Iterator[str]:
    node = ConfiguredNode(folder)
    both = f'"{folder / "server.pem"}"'
    peers = f'peer_certificate = {both}\npeer_key = {both}\npeer_authority = "{folder / "ca.crt"}"\n'
    node.write(f"tls_certificate = {both}\npartitions = 16\n{peers}")
    with closing(node.process):
        node.process.start()
        node.process.wait_for("ready")
        yield node.client_address


def test_commands_trust_the_named_ca_and_no_other(address: str, folder: Path) -> None:
    load = ["bench", "--seconds", "0.2", "--warm-up", "0", "--keys", "10"]
    for command in (["put", "carts", "ann", "milk"], ["export", "carts"], load):
        done = run_cli(*command, "--node", address, "--ca", str(folder / "ca.crt"))
        assert done.returncode == 0, done.stderr
    refused = run_cli("status", "--node", address, "--ca", str(folder / "foreign.crt"))
    assert b"the certificate of the node was refused" in refused.stderr


def test_the_python_clients_trust_the_named_ca_and_no_other(
    address: str, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def read() -> object:
        async with quorate.aio.connect(address, ssl=str(folder / "ca.crt"), timeout_ms=PATIENT_TIMEOUT_MS) as db:
            return (await db.bucket("carts").get("bob")).value

    monkeypatch.setenv("QUORATE_NODE", address)
    monkeypatch.setenv("QUORATE_CA", str(folder / "ca.crt"))
    with quorate.connect(timeout_ms=PATIENT_TIMEOUT_MS) as db:
        db.bucket("carts").put("bob", "tea")
    assert asyncio.run(read()) == "tea"
    with pytest.raises(CallerError, match="the certificate of the node was refused"):
        quorate.connect(ssl=folder / "foreign.crt", timeout_ms=PATIENT_TIMEOUT_MS)
    with pytest.raises(CallerError, match="not valid for 'localhost'"):
        quorate.connect(address.replace("127.0.0.1", "localhost"), ssl=folder / "ca.crt", timeout_ms=PATIENT_TIMEOUT_MS)


def test_a_callers_own_context_keeps_its_strict_checks(address: str, folder: Path) -> None:
    context = ssl.create_default_context(cafile=folder / "ca.crt")
    with pytest.raises(CallerError, match="name the file of its CA"):
        quorate.connect(address, ssl=context, timeout_ms=PATIENT_TIMEOUT_MS)


class EmptyDocuments(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n{}")


def test_the_charts_job_trusts_the_ca_of_its_service_account(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    call = runpy.run_path(str(CHART_FOLDER / "files" / "rollout.py"))["call"]
    call.__globals__["ACCOUNT"] = folder
    (folder / "token").write_text("token")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "server.pem")
    with HTTPServer(("127.0.0.1", 0), EmptyDocuments) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.server_port))
        monkeypatch.setenv("NAMESPACE", "shop")
        threading.Thread(target=server.handle_request, daemon=True).start()
        assert call("GET", "/api/v1/{}/pods") == {}
