"""TLS between nodes: which peers are accepted, with self-signed certificates and with those of a PKI."""

import asyncio
import datetime
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, generate_private_key
from cryptography.hazmat.primitives.hashes import SHA256

from quorate.adapters.transport.tls import CertificateFiles, make_tls
from quorate.base.errors import StartupError
from quorate.dynamo.quorum.messages import Write, WriteReply
from tests.support.protocols.peer_cluster import credentials
from tests.support.protocols.transport_peers import (
    TLS,
    WAIT_SECONDS,
    Peer,
    RawPeer,
    members_on_free_ports,
    running_peers,
)

pytestmark = pytest.mark.integration


class Authority:
    """A company's PKI, in a folder."""

    def __init__(self, folder: Path, name: str) -> None:
        self._folder, self._name = folder, x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        self._private_key = generate_private_key(SECP256R1())
        self.path = folder / f"{name}.pem"
        self.path.write_bytes(self._sign(self._name, self._private_key, authority=True))

    def issue(self, name: str) -> CertificateFiles:
        key = generate_private_key(SECP256R1())
        certificate, private = self._folder / f"{name}.pem", self._folder / f"{name}.key"
        certificate.write_bytes(self._sign(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)]), key))
        no_password = serialization.NoEncryption()
        private.write_bytes(
            key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, no_password)
        )
        private.chmod(0o600)
        return CertificateFiles(certificate, private, self.path)

    def _sign(self, subject: x509.Name, key: Any, authority: bool = False) -> bytes:
        now = datetime.datetime.now(datetime.UTC)
        certificate = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=1))
            .not_valid_after(now + datetime.timedelta(days=1))
            .add_extension(x509.BasicConstraints(ca=authority, path_length=None), critical=True)
            .sign(self._private_key, SHA256())
        )
        return certificate.public_bytes(serialization.Encoding.PEM)


def test_a_peer_connection_is_encrypted_with_tls_1_3(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        async with running_peers(peer):
            raw = await RawPeer.dial(peer.member.peer_address, 2)
            connection: ssl.SSLObject = raw.writer.get_extra_info("ssl_object")
            assert connection.version() == "TLSv1.3"
            raw.writer.close()

    run(main())


def test_an_older_tls_version_is_refused(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        old = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        old.check_hostname, old.verify_mode, old.maximum_version = False, ssl.CERT_NONE, ssl.TLSVersion.TLSv1_2
        async with running_peers(peer) as log:
            host, _, port = peer.member.peer_address.rpartition(":")
            with pytest.raises(OSError):  # The other side closes the connection.
                await asyncio.open_connection(host, int(port), ssl=old)
            assert "UNSUPPORTED_PROTOCOL" in await log.until("no TLS handshake with 127.0.0.1")

    run(main())


@pytest.mark.sources
def test_silent_connections_are_dropped_to_admit_newer_ones(
    run: Callable[[Any], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limit on connections also covers those that have not finished the TLS handshake."""
    monkeypatch.setattr("quorate.adapters.transport.listener.TLS_HANDSHAKES_MAX", 3)

    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(low):
            host, _, port = low.member.peer_address.rpartition(":")
            silent = [await asyncio.open_connection(host, int(port)) for _ in range(4)]
            async with asyncio.timeout(WAIT_SECONDS):
                assert await silent[0][0].read() == b"", "the oldest has to go"
            async with running_peers(high):
                await high.until_connected(1)
            for _, writer in silent:
                writer.close()

    run(main())


def test_large_and_small_messages_arrive_in_order_over_tls(run: Callable[[Any], None]) -> None:
    """Large frames are written in pieces."""

    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        sizes = (1, 5_000_000, 9, 200_000)
        sent = [Write(number, 2_000, 1, b"key", bytes([number]) * size, 0) for number, size in enumerate(sizes)]
        async with running_peers(low, high):
            await high.until_connected(1)
            for message in sent:
                assert high.transport.send(1, message)
                await asyncio.sleep(0)  # Let the loop run, so that each message goes into its own frame.
            await low.until(lambda: len(low.handler.messages) == len(sent))
            assert [message for _, message in low.handler.messages] == sent

    run(main())


def test_nodes_with_certificates_of_one_authority_connect(run: Callable[[Any], None], tmp_path: Path) -> None:
    async def main() -> None:
        authority, both = Authority(tmp_path, "company"), members_on_free_ports()
        low, high = (Peer(number, both, tls=make_tls(authority.issue(f"n{number}"))) for number in (1, 2))
        async with running_peers(low, high):
            await high.until_connected(1)
            await low.until_connected(2)
            low.transport.use_tls(make_tls(authority.issue("renewed")))
            await high.transport.stop()
            await low.until(lambda: not low.transport.connected(2))
            again = Peer(2, both, tls=make_tls(authority.issue("n2")))
            async with running_peers(again):
                await again.until_connected(1)
                assert again.transport.send(1, WriteReply(1, 0))

    run(main())


def test_a_certificate_of_another_authority_is_refused_before_a_byte_is_read(
    run: Callable[[Any], None], tmp_path: Path
) -> None:
    async def main() -> None:
        company, other, both = Authority(tmp_path, "company"), Authority(tmp_path, "other"), members_on_free_ports()
        low = Peer(1, both, tls=make_tls(company.issue("n1")))
        for tls in (make_tls(other.issue("n2")), TLS):
            high = Peer(2, both, tls=tls, credentials=credentials())
            async with running_peers(low, high) as log:
                await log.until("no TLS handshake with 127.0.0.1" if tls is TLS else "unreachable")
                assert low.handler.events == high.handler.events == []
            low = Peer(1, both, tls=make_tls(company.issue("n1")))

    run(main())


def test_unusable_certificate_files_are_named_in_the_error(tmp_path: Path) -> None:
    files = Authority(tmp_path, "company").issue("n1")
    for bad in (files._replace(key=tmp_path / "none.key"), files._replace(key=files.certificate)):
        with pytest.raises(StartupError, match="cannot be used") as refused:
            make_tls(bad)
        assert str(bad.key) in str(refused.value)
