"""TLS 1.3 between nodes: always on, with nothing to configure.

Each process creates a self-signed certificate when it starts, and peers need not trust it. The handshake inside the
connection (`net.handshake`) proves knowledge of the cluster's secrets, and binds that proof to the certificate. So a
third party with another certificate is detected before any message is sent. Each connection has fresh keys, so a secret
that leaks later does not reveal recorded traffic.

An operator with a PKI can configure certificate files instead. Both sides then also require a certificate signed by
that authority.

The certificate is not derived from the cluster secret, because anyone who connects could then test guesses against it.
"""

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
"""The TLS server name for all peers. Members are identified by the inner handshake, not by name."""
HANDSHAKE_TIMEOUT_S: Final = HANDSHAKE_TIMEOUT_MS / 1000
SHUTDOWN_TIMEOUT_S: Final = PEER_CLOSE_TIMEOUT_MS / 1000


class CertificateFiles(NamedTuple):
    """The PEM files of an operator's own PKI."""

    certificate: Path
    """This node's certificate, followed by any intermediate certificates."""
    key: Path
    authority: Path
    """The certificate of the authority that signs all nodes' certificates."""


class PeerTls(NamedTuple):
    """One node's TLS configuration for accepting and opening peer connections."""

    server: ssl.SSLContext
    client: ssl.SSLContext
    channel: bytes
    """The hash of this node's certificate, which identifies the connections that it accepts (see `channel_of`)."""
    valid_s: tuple[float, float] | None = None
    """The start and end of a configured certificate's validity, in Unix seconds."""


def make_tls(files: CertificateFiles | None = None) -> PeerTls:
    """Return the configuration for `files`, or for a new self-signed certificate. Raises `StartupError`."""
    if files is not None:
        return _load_tls_from_files(files)
    password = os.urandom(32).hex().encode()  # Encrypt the key, because it may pass through a temporary file.
    certificate, certificate_pem, key_pem = _generate_certificate(password)
    server, client = _make_ssl_contexts()
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    try:
        pass_as_files((certificate_pem, key_pem), partial(server.load_cert_chain, password=password))
    except OSError as error:
        raise StartupError(
            f"cannot load the certificate for connections with other nodes: {error}. Set TMPDIR to a writable folder"
        ) from None
    return PeerTls(server, client, _fingerprint(certificate))


def channel_of(transport: asyncio.BaseTransport) -> bytes:
    """Return the hash of the certificate that the peer showed on `transport`, a connection that this side opened."""
    connection: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
    shown = connection.getpeercert(binary_form=True) if connection is not None else None
    return _fingerprint(shown) if shown else b""


async def connect(tls: PeerTls, make: Callable[[], asyncio.Protocol], host: str, port: int) -> asyncio.Transport:
    """Open a TLS connection to a peer, and hand it to a new protocol from `make`. Raises `OSError`."""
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


def _make_ssl_contexts() -> tuple[ssl.SSLContext, ssl.SSLContext]:
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (server, client):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    server.num_tickets = 0  # No session resumption, so every connection has fresh keys.
    return server, client


def _generate_certificate(password: bytes) -> tuple[bytes, bytes, bytes]:
    """Return a new certificate as DER and as PEM, and its key as PEM encrypted with `password`."""
    key = Ed25519PrivateKey.generate()
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, SERVER_NAME)])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.datetime(2020, 1, 1))
        # The certificate is valid for as long as this process runs.
        .not_valid_after(datetime.datetime(9999, 12, 31, 23, 59, 59))
        .sign(key, None)
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(password)
    )
    encoding = serialization.Encoding
    return certificate.public_bytes(encoding.DER), certificate.public_bytes(encoding.PEM), private


def _load_tls_from_files(files: CertificateFiles) -> PeerTls:
    server, client = _make_ssl_contexts()
    client.check_hostname = False
    try:
        certificate = x509.load_pem_x509_certificate(files.certificate.read_bytes())
        for context in (server, client):
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_cert_chain(files.certificate, files.key, password=_refuse_password_prompt(files.key))
            context.load_verify_locations(files.authority)
    except (OSError, ValueError) as error:
        names = ", ".join(map(str, files))
        raise StartupError(
            f"the certificate for connections with other nodes cannot be used: {error}. Check {names}: PEM files with "
            "the certificate, its key without a password, and the authority's certificate"
        ) from None
    valid_s = (certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp())
    return PeerTls(server, client, _fingerprint(certificate.public_bytes(serialization.Encoding.DER)), valid_s)


def _refuse_password_prompt(key: Path) -> Callable[[], str]:
    """Return a password callback that fails. Without one, OpenSSL would prompt at the terminal."""

    def refuse() -> str:
        raise ValueError(f"{key} is encrypted")

    return refuse


def _fingerprint(certificate: bytes) -> bytes:
    return hashlib.sha256(certificate).digest()
