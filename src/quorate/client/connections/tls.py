"""Builds the TLS context of every client and command, and explains the failures of TLS handshakes."""

from __future__ import annotations

import ssl
from os import PathLike, fspath
from typing import Final

from quorate.base.errors import CallerError
from quorate.client.private_files import refuse_public_secret

_NO_TLS_REASONS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG", "HTTP_REQUEST")
"""The errors that OpenSSL reports if the server does not use TLS."""
_STRICT_CHECK_CODES: Final = range(80, 95)
"""The errors that OpenSSL reports only with `VERIFY_X509_STRICT`, such as a missing keyUsage."""
_UNKNOWN_CA: Final = "it is not from a CA in the node's tls_client_ca"
_CERTIFICATE_FAULTS_BY_ALERT: Final = {
    "UNKNOWN_CA": _UNKNOWN_CA,
    "DECRYPT_ERROR": _UNKNOWN_CA,  # Another CA of the same name has signed it.
    "CERTIFICATE_EXPIRED": "it has expired. Renew it",
    "CERTIFICATE_REQUIRED": "none was sent",
    "BAD_CERTIFICATE": "it is malformed, or not valid yet",
    "UNSUPPORTED_CERTIFICATE": "it was not issued for clients. Check its extendedKeyUsage",
}


def client_context(
    authority: str | PathLike[str] | None,
    certificate: str | PathLike[str] | None = None,
    key: str | PathLike[str] | None = None,
    labels: tuple[str, str] = ("the CA file", "the certificate file"),
) -> ssl.SSLContext:
    """Return a context that trusts the CAs in `authority`, or else those of this machine.

    Raises `CallerError` if a file is unusable. `labels` are the names of the first two arguments in that error.
    """
    try:
        context = ssl.create_default_context(cafile=authority)
    except OSError as error:
        raise CallerError(f"{labels[0]} must name a file with CA certificates in PEM format: {error}") from None
    if authority:
        # Strict checks refuse common private CAs, such as that of a plain `openssl req -x509`, which has no keyUsage.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if certificate:
        try:
            context.load_cert_chain(certificate, key)
            refuse_public_secret(fspath(key or certificate), "private key")
        except OSError as error:
            raise CallerError(
                f"{labels[1]} must name a file with a certificate and its key in PEM format: {error}"
            ) from None
    return context


def handshake_fault(error: Exception) -> str:
    """Explain a failed TLS handshake, with the next step. Return "" if `error` is not about TLS."""
    if isinstance(error, ssl.SSLCertVerificationError):
        is_strict = error.verify_code in _STRICT_CHECK_CODES
        advice = (
            '. To accept it, name the file of its CA with --ca, or with ssl="ca.pem" in Python' if is_strict else ""
        )
        return f"the certificate of the node was refused: {error.verify_message}{advice}"
    if not isinstance(error, ssl.SSLError):
        return ""
    if error.reason in _NO_TLS_REASONS or isinstance(error, ssl.SSLEOFError):
        return "this port does not accept TLS. Connect without it, or set tls_certificate on the node"
    return alert_fault(error) or f"no TLS connection: {error.reason or error}"


def alert_fault(error: Exception | None) -> str:
    """Explain the alert with which a node has refused a connection. Return "" if `error` is no TLS alert.

    With TLS 1.3, the node checks the client's certificate after the client has finished its handshake. So the alert
    arrives in place of the first reply.
    """
    alert = (getattr(error, "reason", None) or "").partition("_ALERT_")[2] if isinstance(error, ssl.SSLError) else ""
    if fault := _CERTIFICATE_FAULTS_BY_ALERT.get(alert):
        return f"the node refused the client certificate: {fault}"
    return alert and f"the node refused the TLS connection with the alert {alert.lower()}"
