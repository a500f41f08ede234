"""Classifies addresses: whether other machines can reach one, whether it can be advertised, and its admin port."""

import ipaddress

from quorate.base.errors import CallerError, StartupError
from quorate.net.address import join_address, split_address

LOOPBACK = "127.0.0.1"
_ADMIN_PORTS = range(61_000, 65_000)
"""Servers rarely use these ports, and Linux takes those of outgoing connections from below them."""


def parse_address(text: str, what: str = "an address") -> tuple[str, int]:
    """Parse `host:port` or `[v6]:port` into host and port. Raises a `StartupError` that names the setting `what`."""
    try:
        return split_address(text)
    except CallerError as error:
        raise StartupError(f"{what}: {error}") from None


def admin_address(address: str) -> str:
    """Return the address of the admin port for a Redis or HTTP port: 64401 for 7401. The highest ports have none."""
    host, port = parse_address(address)
    return join_address(host, _ADMIN_PORTS[port % len(_ADMIN_PORTS)]) if port < _ADMIN_PORTS.start else ""


def is_loopback(host: str) -> bool:
    """True if only this machine can reach `host`. Names other than `localhost` count as reachable by others."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def is_wildcard(host: str) -> bool:
    """True if `host` means all interfaces (0.0.0.0 or ::). A node can listen there, but cannot advertise it."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False
