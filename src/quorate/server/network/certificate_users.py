"""Decides which client certificates name a user, if `tls_auth_clients_user` is set.

As in etcd and Valkey, the Common Name is the user. Two rules keep a node's certificate from becoming one, even if a
user has the name of a host:

- One CA often issues the certificates of both clients and nodes. So a certificate that a server could use names no
  user. This needs no list of the nodes, and so also covers spares and former members.
- A certificate for peers need not name a host. So its CA may not be among those for clients.
"""

from pathlib import Path

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from quorate.api.certificate_users import CertifiedName
from quorate.base.errors import StartupError
from quorate.server.certificate_files import host_names_in
from quorate.server.configuration import NodeConfiguration


def name_in(encoded: bytes, own_subject: x509.Name) -> CertifiedName:
    """Read a client's certificate in DER format. `own_subject` is that of the node's certificate."""
    try:
        certificate = x509.load_der_x509_certificate(encoded)
        names = [str(one.value) for one in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
        is_servers = certificate.subject == own_subject or _is_valid_for_servers(certificate)
    except ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        return CertifiedName("", "the certificate is malformed")  # OpenSSL accepts more than this parser.
    if len(names) != 1:
        return CertifiedName("", "the certificate needs exactly one Common Name")
    if is_servers:
        return CertifiedName(names[0], "the certificate could be a node's. Issue one with extendedKeyUsage=clientAuth")
    return CertifiedName(names[0])


def _is_valid_for_servers(certificate: x509.Certificate) -> bool:
    if not host_names_in(certificate):
        return False
    try:
        usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True
    return ExtendedKeyUsageOID.SERVER_AUTH in usages or ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in usages


def check_separate_authorities(configuration: NodeConfiguration) -> None:
    """Raise `StartupError` if a certificate for peers could name a user. Each file has the roots of its chains."""
    if configuration.tls_auth_clients_user == "off" or not configuration.peer_authority:
        return
    try:
        for_clients, for_peers = (
            [one.public_key() for one in x509.load_pem_x509_certificates(Path(name).read_bytes())]
            for name in (configuration.tls_client_ca, configuration.peer_authority)
        )
    except (OSError, ValueError) as error:
        raise StartupError(f"cannot compare tls_client_ca with peer_authority: {error}") from None
    if any(key in for_peers for key in for_clients):
        raise StartupError(
            "tls_client_ca and peer_authority share a CA, so with tls_auth_clients_user a node's certificate could "
            "log in as a user. Use a separate CA for clients"
        )
