"""Explains why a client port does not respond: the node is waiting to join, listens elsewhere, or is not running.

A waiting node has no client port yet, but answers health checks. Without checking those, the message would advise
starting a node where one is already running.
"""

import json
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Final

from quorate.cli.connections.tls import tls_context
from quorate.net.address import join_address
from quorate.server.addresses import LOOPBACK, parse_address
from quorate.server.cluster.identity import http_default
from quorate.server.settings.own_addresses import is_this_machine

_PROBE_TIMEOUT_S: Final = 0.5
_RESPONSE_BYTES_MAX: Final = 16 * 1024


def explain_missing_node(address: str, is_ignored: bool) -> str:
    """`is_ignored` is true if the attempt to connect has timed out, and was not refused."""
    host = parse_address(address)[0]
    port = parse_address(http_default(address))[1]
    health_address = join_address(LOOPBACK if is_this_machine(host) else host, port)
    state = why_not_ready(health_address)
    if state is None:
        return (
            "Start the node, or name the client address of a running one with --node. If this one is running, its log "
            "shows what it is waiting for"
        )
    if state:
        return f"The node at {health_address} is running, but reports: {state}"
    if is_ignored:
        return (
            f"The node at {health_address} is running, so it is overloaded, or a firewall blocks its client port. Open "
            "its admin port too, or run the command on its host"
        )
    return f"The node at {health_address} is running, so its client port has another address. Name that with --node"


def why_not_ready(address: str) -> str | None:
    """Return why the node with the HTTP port `address` is not ready: empty if it is ready, None if no node answers."""
    try:
        document = json.loads(http_get(address, "/readyz", _PROBE_TIMEOUT_S, _RESPONSE_BYTES_MAX))
    except ValueError:
        return None
    if not isinstance(document, dict):
        return None
    if document == {"status": "ok"}:
        return ""
    detail = document.get("detail")
    is_ours = str(document.get("type")).startswith("urn:quorate:")
    return detail if is_ours and isinstance(detail, str) and detail.isprintable() else None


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
    except OSError, HTTPException:
        return b""
    finally:
        connection.close()
