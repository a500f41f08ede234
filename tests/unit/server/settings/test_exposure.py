"""Beyond loopback, a node needs a password and a secret, and for its clients TLS or `allow_clear_text`."""

from contextlib import closing
from pathlib import Path
from typing import Any, Final

import pytest

from quorate.base.errors import StartupError
from quorate.server.cluster.identity import determine_identity, write_identity
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import DataDirectory
from quorate.server.process import run_node
from quorate.server.settings.exposure import check_exposure
from tests.unit.repository.manifests import configuration_from_arguments

LOCAL: Final = {"client": "127.0.0.1:7401", "http": "[::1]:7501", "peer": "localhost:7601"}
EXPOSED_HOSTS: Final = ("0.0.0.0", "[::]", "10.0.0.1", "192.0.2.1", "[fd00::1]", "[::ffff:10.0.0.1]", "h1")


def warnings_of(listen: dict[str, str], has_password: bool = True, **settings: Any) -> list[str]:
    return check_exposure(NodeConfiguration(**settings), LOCAL | listen, has_password, has_secret=True)


def test_loopback_needs_nothing() -> None:
    assert check_exposure(NodeConfiguration(client_advertise="localhost:1"), LOCAL, False, False) == []


@pytest.mark.parametrize(
    "where", ["client", "http", "shared_client_listen", "shared_http_listen", "client_advertise", "http_advertise"]
)
def test_every_address_for_clients_needs_tls_or_the_setting(where: str) -> None:
    for host in EXPOSED_HOSTS:
        address = {where: f"{host}:7000"}
        listen, settings = (address, {}) if where in LOCAL else ({}, address)
        with pytest.raises(StartupError, match=r"tls_certificate.*QUORATE_ALLOW_CLEAR_TEXT"):
            warnings_of(listen, **settings)
        assert warnings_of(listen, tls_certificate="node.pem", **settings) == []
        assert warnings_of(listen, tls_certificate="node.pem", allow_clear_text=True, **settings) == []
        for way in ({"allow_clear_text": True}, {"insecure": True}, {"tls_certificate": "a", "tls_optional": True}):
            (warning,) = warnings_of(listen, **settings, **way)
            assert address[where] in warning


def test_the_peer_port_needs_no_certificate() -> None:
    assert warnings_of({"peer": "[::]:7601"}, peer_advertise="h1:7601") == []


@pytest.mark.parametrize("kind", LOCAL)
def test_only_insecure_lifts_the_need_for_credentials(kind: str) -> None:
    listen = {kind: "0.0.0.0:7000"}
    for way in ({"allow_clear_text": True}, {"tls_certificate": "node.pem"}):
        with pytest.raises(StartupError, match="without a password:"):
            warnings_of(listen, has_password=False, **way)
        with pytest.raises(StartupError, match="without a cluster secret:"):
            check_exposure(NodeConfiguration(**way), LOCAL | listen, has_password=True, has_secret=False)
    assert "INSECURE" in warnings_of(listen, has_password=False, insecure=True)[0]


@pytest.mark.parametrize(("text", "is_allowed"), [("true", True), ("1", True), ("false", False), ("", False)])
def test_the_environment_can_allow_clear_text(text: str, is_allowed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_ALLOW_CLEAR_TEXT", text)
    assert configuration_from_arguments(["start"], monkeypatch).allow_clear_text is is_allowed


def test_a_refused_member_leaves_its_directory_unchanged(tmp_path: Path) -> None:
    """Its address is stored there, and not in its configuration."""
    first = NodeConfiguration(new_cluster=True, client_listen="192.0.2.1:7401", password="p", allow_clear_text=True)
    with closing(DataDirectory.open(tmp_path)) as directory:
        write_identity(determine_identity(first, directory), directory)

    def files() -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in tmp_path.iterdir() if path.name != "lock"}

    before = files()
    with pytest.raises(StartupError, match="without TLS"):
        run_node(NodeConfiguration(data=str(tmp_path)))
    assert files() == before
