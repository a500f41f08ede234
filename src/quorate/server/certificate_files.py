"""Reads and checks the certificate that a node shows to clients."""

import ipaddress
import ssl
import time
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509

from quorate.base.errors import StartupError
from quorate.base.plain_text import quote_shell_word
from quorate.client.private_files import is_readable_by_all
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.json_files import raise_os_errors_as

EXPIRES_SOON_S: Final = 7 * 86_400
"""The node warns about a certificate that expires within this time."""


class Certificate(NamedTuple):
    """A certificate that was read and can be used."""

    path: Path
    context: ssl.SSLContext
    names: tuple[str, ...]
    """The host names and IP addresses that the certificate was issued for."""
    begins_s: float
    expires_s: float
    subject: x509.Name

    def is_valid_for(self, host: str) -> bool:
        """True if clients that connect to `host` accept this certificate."""
        try:
            return str(ipaddress.ip_address(host)) in self.names
        except ValueError:
            host = host.lower().rstrip(".")
            return host in self.names or f"*.{host.partition('.')[2]}" in self.names

    def fault(self, now_s: float) -> str:
        """Return why clients refuse the certificate at `now_s`, whatever host they connect to, or "" if they accept
        it."""
        if now_s < self.begins_s:
            return f"{self.path} is not valid before {_format_date(self.begins_s)}. Check the clock of this host"
        return f"{self.path} expired on {_format_date(self.expires_s)}. Renew it" if now_s >= self.expires_s else ""

    def expires_soon(self) -> bool:
        return self.expires_s - time.time() < EXPIRES_SOON_S

    def validity(self) -> str:
        """Return a sentence that says when the certificate expires, and asks for a renewal if that is soon."""
        text = f"{self.path} expires on {_format_date(self.expires_s)}"
        return f"{text}. Renew it" if self.expires_soon() else text


def read_certificate(configuration: NodeConfiguration) -> Certificate:
    """Read the configured certificate and key. Raises `StartupError` if they cannot be used for TLS."""
    path = Path(configuration.tls_certificate)
    key = Path(configuration.tls_key or path)
    authority = Path(configuration.tls_client_ca) if configuration.tls_client_ca else None
    try:
        leaf = x509.load_pem_x509_certificates(_read_setting_file(path, "tls_certificate"))[0]
    except ValueError as error:
        raise StartupError(f"tls_certificate {path} is not a certificate in PEM format: {error}") from None
    check_private_key(key, "tls_key")
    if authority is not None:
        _read_setting_file(authority, "tls_client_ca")
    return Certificate(
        path,
        _make_server_context(path, key, authority),
        host_names_in(leaf),
        leaf.not_valid_before_utc.timestamp(),
        leaf.not_valid_after_utc.timestamp(),
        leaf.subject,
    )


def check_private_key(path: Path, setting: str) -> None:
    """Raise `StartupError` if the node cannot read the file, or if all users can."""
    with raise_os_errors_as(StartupError, f"cannot read {setting} {path}"), path.open("rb") as file:
        is_public = is_readable_by_all(file.fileno())
    if is_public:
        raise StartupError(
            f"all users of this machine can read the private key in {path}. Let only the node's user or group read the "
            f"file, and run `chmod o-r {quote_shell_word(path)}`. In Kubernetes, mount it with defaultMode 0440"
        )


def _make_server_context(path: Path, key: Path, authority: Path | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    try:
        # Pass an empty password, or OpenSSL would prompt for one on the terminal if the key is encrypted.
        context.load_cert_chain(path, key, password="")
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            raise StartupError(
                f"the key in {key} does not match the certificate in {path}. Check tls_key and tls_certificate"
            ) from None
        raise StartupError(
            f"cannot use {path} with the key in {key}. Both must be in PEM format, and the key must not be encrypted "
            f"({error.reason or error})"
        ) from None
    if authority is not None:
        try:
            context.load_verify_locations(authority)
        except ssl.SSLError as error:
            raise StartupError(f"tls_client_ca {authority} holds no CA certificate: {error.reason or error}") from None
        # The protocol handlers enforce client certificates themselves, because health checks need none.
        context.verify_mode = ssl.CERT_OPTIONAL
    return context


def host_names_in(leaf: x509.Certificate) -> tuple[str, ...]:
    """Return the host names and IP addresses in a certificate's subjectAltName."""
    try:
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    hosts = [name.lower() for name in names.get_values_for_type(x509.DNSName)]
    return (*hosts, *map(str, names.get_values_for_type(x509.IPAddress)))


def _read_setting_file(path: Path, setting: str) -> bytes:
    with raise_os_errors_as(StartupError, f"cannot read {setting} {path}"):
        return path.read_bytes()


def _format_date(at_s: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(at_s))
