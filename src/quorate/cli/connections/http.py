"""One request to a node's HTTP port."""

from __future__ import annotations

from base64 import b64encode
from http.client import HTTPConnection, HTTPException, HTTPSConnection

from quorate.cli.connections.tls import tls_context
from quorate.client.connections.credentials import UserPassword
from quorate.server.settings.addresses import parse_address


def http_get(address: str, path: str, timeout_s: float, bytes_max: int, password: str | None = None) -> bytes:
    """The beginning of the body, whatever the status. Empty if nothing answers."""
    host, port = parse_address(address)
    tls, headers = tls_context(), {}
    if password:
        login = f"{password.user if isinstance(password, UserPassword) else ''}:{password}"
        headers["Authorization"] = f"Basic {b64encode(login.encode('utf-8', 'surrogateescape')).decode()}"
    connection = (
        HTTPConnection(host, port, timeout=timeout_s)
        if tls is None
        else HTTPSConnection(host, port, timeout=timeout_s, context=tls)
    )
    try:
        connection.request("GET", path, headers=headers)
        return connection.getresponse().read(bytes_max)
    except (OSError, HTTPException):
        return b""
    finally:
        connection.close()
