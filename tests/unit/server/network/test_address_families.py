"""One port serves IPv4 and IPv6."""

import socket

import pytest

from quorate.adapters.transport.sockets import listen_on
from quorate.net.address import unmapped


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
@pytest.mark.parametrize("client", ["127.0.0.1", "::1"])
def test_the_ipv6_wildcard_accepts_both_families_and_names_clients_in_their_own(client: str) -> None:
    with listen_on(socket.AF_INET6, ("::", 0), 1) as port, socket.create_connection((client, port.getsockname()[1]), 5):
        port.settimeout(5)
        accepted, address = port.accept()
        accepted.close()
    assert unmapped(address[0]) == client


def test_the_ipv6_wildcard_serves_ipv4_on_a_kernel_without_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    with listen_on(socket.AF_INET6, ("::", 0), 1) as port:
        assert port.getsockname()[0] == "0.0.0.0"
