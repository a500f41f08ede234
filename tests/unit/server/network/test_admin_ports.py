"""Admin ports follow from the main ports, expose no other address, and never keep a node from starting."""

from contextlib import ExitStack

import pytest

from quorate.server.addresses import admin_address
from quorate.server.network.admin_ports import bind_admin_ports
from tests.support.processes.cluster import free_base_port
from tests.support.processes.free_ports import ADMIN_PORTS_SHIFT


@pytest.mark.parametrize(
    ("main", "admin"),
    [("h1:7400", "h1:64400"), ("[::]:7501", "[::]:64501"), ("10.0.0.1:6379", "10.0.0.1:63379"), ("h1:64400", "")],
)
def test_an_admin_port_has_the_host_of_its_main_port(main, admin):
    assert admin_address(main) == admin


def test_an_admin_port_that_is_taken_or_configured_for_something_else_is_left_out():
    port = free_base_port() + ADMIN_PORTS_SHIFT + 49
    first, congruent = f"127.0.0.1:{port}", f"127.0.0.1:{port + 4_000}"
    with ExitStack() as stack:
        assert bind_admin_ports(stack, [("client", first)], own=[admin_address(first)]) == []
        listeners = bind_admin_ports(stack, [("client", first), ("http", congruent)], own=[])
        assert [listener.admin_of for listener in listeners] == [first]
