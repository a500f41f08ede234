"""Sends a single GET request to a node's HTTP port."""

from __future__ import annotations

from http.client import HTTPConnection, HTTPException, HTTPSConnection

from quorate.cli.connections.tls import tls_context
from quorate.server.settings.addresses import parse_address


def http_get(address: str, path: str, timeout_s: float, bytes_max: int) -> bytes:
    """Return the first `bytes_max` bytes of the response, whatever its status. Return empty bytes if nothing
    answers."""
    host, port = parse_address(address)
    tls = tls_context()
    connection = (
        HTTPConnection(host, port, timeout=timeout_s)
        if tls is None
        else HTTPSConnection(host, port, timeout=timeout_s, context=tls)
    )
    try:
        connection.request("GET", path)
        return connection.getresponse().read(bytes_max)
    except (OSError, HTTPException):
        return b""
    finally:
        connection.close()
