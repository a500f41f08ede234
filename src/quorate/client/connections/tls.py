"""The TLS options of the Python clients, and their error messages.

`quorates://host:port` and `ssl=True` both require a certificate for each node's address from a CA that this machine
trusts. For another CA, pass an `ssl.SSLContext`.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from typing import Final

from quorate.base.errors import CallerError

SCHEMES: Final = {"quorate": False, "quorates": True}
_NO_TLS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG", "HTTP_REQUEST")
"""The errors that OpenSSL reports if the server does not use TLS."""


def without_scheme(
    seeds: str | Sequence[str], chosen: ssl.SSLContext | bool | None
) -> tuple[list[str], ssl.SSLContext | None]:
    """Return the seeds as host:port, and the TLS context or None. `chosen` is the `ssl` argument of `connect`.

    Raises `CallerError`.
    """
    addresses = []
    secure = None if chosen is None else chosen is not False
    for text in seeds.split(",") if isinstance(seeds, str) else seeds:
        scheme, separator, address = text.strip().partition("://")
        if separator and scheme not in SCHEMES:
            raise CallerError(f"unknown scheme {scheme[:64]}://. Use quorates:// for TLS, quorate:// or none without")
        if separator and secure is not None and secure is not SCHEMES[scheme]:
            raise CallerError(f"{scheme}:// contradicts ssl={chosen!r} or the other addresses")
        if separator:
            secure = SCHEMES[scheme]
        addresses.append(address if separator else scheme)
    if isinstance(chosen, ssl.SSLContext):
        return addresses, chosen
    return addresses, ssl.create_default_context() if secure else None


def handshake_fault(error: Exception) -> str:
    """Explain a failed TLS handshake, with the next step. Return "" if `error` is not about TLS."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the certificate of the node was refused: {error.verify_message}"
    if isinstance(error, ssl.SSLError) and (error.reason in _NO_TLS or isinstance(error, ssl.SSLEOFError)):
        return "this port does not accept TLS. Connect without it, or set tls_certificate on the node"
    return f"no TLS connection: {error.reason or error}" if isinstance(error, ssl.SSLError) else ""
