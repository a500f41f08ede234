"""Shows a host with several workers as one line, with one address range."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from quorate.base.errors import CallerError
from quorate.net.address import join_address, split_address


def host_lines(hosts: Sequence[tuple[str, Sequence[Mapping[str, str]]]]) -> list[str]:
    """Return a line with the addresses of each host. Each item of `hosts` has a name, and the ports of each worker."""
    labels = {"client": "clients", "http": "HTTP", "peer": "peers"}
    return [
        f"{name}  "
        + "  ".join(f"{label} {addresses_text([listen[what] for listen in those])}" for what, label in labels.items())
        for name, those in hosts
    ]


def addresses_text(addresses: Sequence[str]) -> str:
    """Format consecutive addresses as a range, such as "127.0.0.1:7401-7402", and any others as a list."""
    try:
        parts = [split_address(address) for address in addresses]
    except CallerError:
        return ", ".join(addresses)
    host, first = parts[0]
    if len(parts) > 1 and parts == [(host, first + place) for place in range(len(parts))]:
        return f"{join_address(host, first)}-{parts[-1][1]}"
    return ", ".join(addresses)
