"""What the Redis and HTTP servers know about certificates that name users (`server.network.certificate_users`)."""

from typing import NamedTuple, Protocol


class CertifiedName(NamedTuple):
    """The Common Name in a client's certificate, which the TLS handshake has verified."""

    name: str
    fault: str = ""
    """Why the certificate may not name a user, or empty if it may."""


class CertificateUsers(Protocol):
    """The TLS settings of a node with `tls_auth_clients_user`."""

    def name_in(self, certificate: bytes) -> CertifiedName:
        """Read the name in a verified certificate, which is in DER format."""

    def is_own_host(self, host: str) -> bool:
        """True if the node's own certificate was issued for this host name."""
