"""Derives a host's shared addresses, at which any of its workers may serve a client.

A node without workers listens there too, so one load balancer's configuration fits every host. Only the standard ports
imply shared ones: next to any other port, another node of this machine may listen.
"""

from collections.abc import Mapping
from typing import Final

from quorate.net.address import join_address
from quorate.server.addresses import parse_address
from quorate.server.configuration import NodeConfiguration

_STANDARD_PORTS: Final = {"client": 7401, "http": 7501}


def configured_shared_addresses(configuration: NodeConfiguration) -> dict[str, str]:
    given = {"client": configuration.shared_client_listen, "http": configuration.shared_http_listen}
    return {kind: address for kind, address in given.items() if address}


def default_shared_addresses(listen: Mapping[str, str]) -> dict[str, str]:
    """Return the shared addresses of a host whose first worker listens on `listen`."""
    addresses = {}
    for kind, standard in _STANDARD_PORTS.items():
        host, port = parse_address(listen[kind], f"{kind}_listen")
        if port == standard:
            addresses[kind] = join_address(host, port - 1)
    return addresses


def shared_client_port(configuration: NodeConfiguration) -> int:
    """Return the shared Redis port of a host that has one."""
    address = configuration.shared_client_listen
    return parse_address(address)[1] if address else _STANDARD_PORTS["client"] - 1
