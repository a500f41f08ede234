"""Which certificates name a user, and which configurations could never work or would admit a node's."""

from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from quorate.base.errors import StartupError
from quorate.server.configuration import load_configuration
from quorate.server.network.certificates import ClientTls, peer_tls
from tests.support.processes.certificates import Authority

CLIENT, SERVER = ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "ca.pem")


@pytest.fixture
def settings(authority: Authority, tmp_path: Path) -> dict[str, str]:
    authority.issue(tmp_path / "h1.pem", "h1", names=["h1"])
    files = {"tls_certificate": str(tmp_path / "h1.pem"), "tls_client_ca": str(authority.path)}
    return files | {"tls_auth_clients_user": "CN"}


@pytest.mark.parametrize(
    ("names", "hosts", "usages", "is_user"),
    [
        (["shop"], [], [], True),
        (["shop"], ["shop.test"], [CLIENT], True),
        (["shop"], ["shop.test"], [], False),
        (["shop"], ["10.0.0.1"], [CLIENT, SERVER], False),
        (["h1"], [], [], False),
        (["shop", "anna"], [], [], False),
    ],
)
def test_only_a_clients_certificate_with_one_name_is_a_user(
    authority, settings, tmp_path, names, hosts, usages, is_user
):
    authority.issue(path := tmp_path / "client.pem", *hosts, names=names, usages=usages)
    encoded = x509.load_pem_x509_certificate(path.read_bytes()).public_bytes(Encoding.DER)
    found = ClientTls(load_configuration(None, settings)).name_in(encoded)
    assert (found == (names[0], "")) == is_user and bool(found.fault) != is_user


@pytest.mark.parametrize("missing", ["tls_certificate", "tls_client_ca"])
def test_the_setting_is_refused_without_client_certificates(settings, missing):
    with pytest.raises(StartupError, match=missing):
        load_configuration(None, settings | {missing: ""})


def test_clients_may_not_share_the_ca_of_the_peers(authority, settings, tmp_path):
    peers = Authority(tmp_path / "peers.pem")
    peers.issue(own := tmp_path / "peer.pem")
    files = {"peer_certificate": str(own), "peer_key": str(own), "peer_authority": str(peers.path)}
    configuration = load_configuration(None, settings | files)
    assert ClientTls(configuration).names_users
    peers.path.write_bytes(peers.path.read_bytes() + authority.path.read_bytes())
    for load in (ClientTls, peer_tls):
        with pytest.raises(StartupError, match="share a CA"):
            load(configuration)
    assert not ClientTls(load_configuration(None, settings | files | {"tls_auth_clients_user": "off"})).names_users
