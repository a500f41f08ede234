"""Explains the failures of TLS handshakes."""

from __future__ import annotations

import ssl
from typing import Final

_NO_TLS_REASONS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG", "HTTP_REQUEST")
"""The errors that OpenSSL reports if the server does not use TLS."""


def handshake_fault(error: Exception) -> str:
    """Explain a failed TLS handshake, with the next step. Return "" if `error` is not about TLS."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the certificate of the node was refused: {error.verify_message}"
    if isinstance(error, ssl.SSLError) and (error.reason in _NO_TLS_REASONS or isinstance(error, ssl.SSLEOFError)):
        return "this port does not accept TLS. Connect without it, or set tls_certificate on the node"
    return f"no TLS connection: {error.reason or error}" if isinstance(error, ssl.SSLError) else ""
