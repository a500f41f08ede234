"""Find out whether a node of the first release (data format 1) runs at a peer address.

That release spoke without TLS, so later nodes cannot connect to it. It answers a hello in clear text with its own.
"""

from __future__ import annotations

import socket
import ssl
from typing import Final

import msgspec

from quorate.core.errors import CallerError
from quorate.core.wire.address import split_address
from quorate.core.wire.framing import frame_header
from quorate.core.wire.handshake import CANDIDATE, MAGIC, NONCE_BYTES

TIMEOUT_S: Final = 2.0
_ANSWER_BYTES_MAX: Final = 4096


def _speaks_tls(address: str) -> bool:
    """Asked first, because a later node logs a warning about clear text. Nothing is sent after the handshake."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with socket.create_connection(split_address(address), TIMEOUT_S) as link, context.wrap_socket(link):
            return True
    except (OSError, CallerError):
        return False


def runs_first_release(address: str, cluster_id: str) -> bool:
    """True if a member of this cluster answers at `address` in the protocol of the first release. Blocks."""
    if _speaks_tls(address):
        return False
    hello = msgspec.msgpack.encode([1, MAGIC, 1, 1, cluster_id, CANDIDATE, "0" * 32, "upgrade", bytes(NONCE_BYTES)])
    try:
        with socket.create_connection(split_address(address), TIMEOUT_S) as link:
            link.sendall(frame_header(len(hello), 0.0) + hello)
            answer = link.recv(_ANSWER_BYTES_MAX)
    except (OSError, CallerError):
        return False
    return msgspec.msgpack.encode([1, MAGIC, 1, 1, cluster_id])[1:] in answer
