"""TLS 1.3 between nodes: always on, with nothing to configure.

Each process makes a certificate of its own when it starts, which nobody signs and nobody has to trust. The handshake
inside (`net.handshake`) proves the cluster's secrets, and covers the certificate that this connection has shown.
So somebody in between, whose certificate is another one, is found out before any message is sent. Keys are fresh for
each connection: who learns a secret later cannot read what was recorded before.

Companies with their own PKI name their certificate files instead. Then both sides also demand a certificate that was
signed by that authority, before they take a byte from each other.

Rejected: one certificate that all nodes derive from the cluster secret (a stranger who connects would be shown
something to test guesses of the secret against; all nodes would have to change it at the same moment; a wrong secret, a
wrong cluster and an old version would all be the same TLS alert), and keys agreed on in advance, without certificates
(Python offers them from 3.13 on).
"""

from __future__ import annotations

import asyncio
import datetime
import hashlib
import os
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from quorate._platform import pass_as_files
from quorate.base.errors import StartupError
from quorate.base.limits import HANDSHAKE_TIMEOUT_MS, PEER_CLOSE_TIMEOUT_MS

SERVER_NAME: Final = "quorate"
"""What a dialer calls the other side: it knows members by what they prove, not by names."""
HANDSHAKE_TIMEOUT_S: Final = HANDSHAKE_TIMEOUT_MS / 1000
SHUTDOWN_TIMEOUT_S: Final = PEER_CLOSE_TIMEOUT_MS / 1000


class CertificateFiles(NamedTuple):
    """Of a company's own PKI; all are PEM files."""

    certificate: Path
    """Of this node, followed by those that lead to the authority, if there are any."""
    key: Path
    authority: Path
    """What certificates of other nodes are signed by."""


class PeerTls(NamedTuple):
    """One node's side of TLS with its peers."""

    server: ssl.SSLContext
    client: ssl.SSLContext
    channel: bytes
    """Names the connections that this node accepts: see `channel_of`."""
    valid_s: tuple[float, float] | None = None
    """From when until when a configured certificate is valid, in seconds since 1970."""


def make_tls(files: CertificateFiles | None = None) -> PeerTls:
    """With the certificate in `files`, or with a fresh one. Raises `StartupError` if the files cannot be used."""
    if files is not None:
        return _tls_of_files(files)
    password = os.urandom(32).hex().encode()  # The key may pass through a temporary file.
    certificate, certificate_pem, key_pem = _fresh_certificate(password)
    server, client = _contexts()
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    try:
        pass_as_files((certificate_pem, key_pem), partial(server.load_cert_chain, password=password))
    except OSError as error:
        raise StartupError(
            f"cannot load the certificate for connections with other nodes: {error}. Set TMPDIR to a writable folder"
        ) from None
    return PeerTls(server, client, _named(certificate))


def channel_of(transport: asyncio.BaseTransport) -> bytes:
    """What names the connection `transport`, which this side has opened: the certificate that it was shown."""
    connection: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
    shown = connection.getpeercert(binary_form=True) if connection is not None else None
    return _named(shown) if shown else b""


async def connect(tls: PeerTls, make: Callable[[], asyncio.Protocol], host: str, port: int) -> asyncio.Transport:
    """Connect with a peer, and give the connection to the protocol that `make` makes. Raises `OSError`."""
    transport, _ = await asyncio.get_running_loop().create_connection(
        make,
        host,
        port,
        ssl=tls.client,
        server_hostname=SERVER_NAME,
        ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
        ssl_shutdown_timeout=SHUTDOWN_TIMEOUT_S,
    )
    return transport


def _contexts() -> tuple[ssl.SSLContext, ssl.SSLContext]:
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (server, client):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    server.num_tickets = 0  # Each connection has keys of its own.
    return server, client


def _fresh_certificate(password: bytes) -> tuple[bytes, bytes, bytes]:
    """(the certificate as DER, the same as PEM, its key as PEM and encrypted with `password`)."""
    key = Ed25519PrivateKey.generate()
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, SERVER_NAME)])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.datetime(2020, 1, 1))
        .not_valid_after(datetime.datetime(9999, 12, 31, 23, 59, 59))  # It lives as long as this process.
        .sign(key, None)
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(password)
    )
    encoding = serialization.Encoding
    return certificate.public_bytes(encoding.DER), certificate.public_bytes(encoding.PEM), private


def _tls_of_files(files: CertificateFiles) -> PeerTls:
    server, client = _contexts()
    client.check_hostname = False
    try:
        certificate = x509.load_pem_x509_certificate(files.certificate.read_bytes())
        for context in (server, client):
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_cert_chain(files.certificate, files.key, password=_no_password(files.key))
            context.load_verify_locations(files.authority)
    except (OSError, ValueError) as error:
        names = ", ".join(map(str, files))
        raise StartupError(
            f"the certificate for connections with other nodes cannot be used: {error}. Check {names}: PEM files with "
            "the certificate, its key without a password, and the authority's certificate"
        ) from None
    valid_s = (certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp())
    return PeerTls(server, client, _named(certificate.public_bytes(serialization.Encoding.DER)), valid_s)


def _no_password(key: Path) -> Callable[[], str]:
    """OpenSSL would ask for one at the terminal."""

    def refuse() -> str:
        raise ValueError(f"{key} is encrypted")

    return refuse


def _named(certificate: bytes) -> bytes:
    return hashlib.sha256(certificate).digest()
