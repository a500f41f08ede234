"""A certificate authority for tests, and the certificates that it issues."""

import datetime
import ipaddress
import ssl
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, EllipticCurvePrivateKey, generate_private_key
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from quorate.client.connections.tls import client_context

DAY_S = 86_400


class Authority:
    """A CA whose certificate is in the file `path`. Without keyUsage, it fails Python's strict checks."""

    def __init__(self, path: Path, has_key_usage: bool = True) -> None:
        self.path = path
        self._name = _to_common_name(path.stem)
        self._private_key = generate_private_key(SECP256R1())
        usage = x509.KeyUsage(False, False, False, False, False, True, True, False, False)
        builder = self._certificate_builder(self._name, self._private_key, 365 * DAY_S)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        if has_key_usage:
            builder = builder.add_extension(usage, critical=True)
        path.write_bytes(builder.sign(self._private_key, SHA256()).public_bytes(Encoding.PEM))

    def issue(
        self,
        path: Path,
        *hosts: str,
        expires_in_s: float = DAY_S,
        names: Sequence[str] = ("node",),
        usages: Sequence[x509.ObjectIdentifier] = (),
    ) -> int:
        """Replace the file `path` with a new certificate and key for these hosts. Returns its serial number."""
        key = generate_private_key(SECP256R1())
        builder = self._certificate_builder(_to_common_name(*names), key, expires_in_s)
        if hosts:
            builder = builder.add_extension(x509.SubjectAlternativeName(map(_to_alternative_name, hosts)), False)
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        certificate = builder.sign(self._private_key, SHA256())
        private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        whole = path.with_suffix(".new")
        whole.write_bytes(certificate.public_bytes(Encoding.PEM) + private)
        whole.chmod(0o600)
        whole.replace(path)
        return certificate.serial_number

    def context(self) -> ssl.SSLContext:
        """Return the TLS context of a client that trusts only this CA."""
        return client_context(self.path)

    def _certificate_builder(
        self, subject: x509.Name, key: EllipticCurvePrivateKey, expires_in_s: float
    ) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=30))
            .not_valid_after(now + datetime.timedelta(seconds=expires_in_s))
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self._private_key.public_key()), critical=False
            )
        )


def _to_common_name(*names: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name) for name in names])


def _to_alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
