"""Opens the listening sockets of all ports."""

import ipaddress
import socket
from typing import Any


def listen_on(family: socket.AddressFamily, address: tuple[Any, ...], backlog: int) -> socket.socket:
    """Return a non-blocking socket that listens on a result of `getaddrinfo`. Raises `OSError`.

    `::` accepts both IPv6 and IPv4, or only IPv4 on a kernel without IPv6. So one setting fits every network.
    """
    both = family == socket.AF_INET6 and ipaddress.ip_address(address[0]).is_unspecified
    if both and not socket.has_dualstack_ipv6():
        return listen_on(socket.AF_INET, ("0.0.0.0", address[1]), backlog)
    listener = socket.create_server(address, family=family, backlog=backlog, dualstack_ipv6=both)
    listener.setblocking(False)
    return listener
