"""Admin ports follow from the main ports, expose no other address, and never keep a node from starting."""

import socket
from contextlib import ExitStack

import pytest

from quorate.base.tasks import Tasks
from quorate.net.address import split_address
from quorate.server.addresses import admin_address
from quorate.server.network.admin_ports import AdminPorts, with_admin_port
from tests.support.clusters.small_machine import Ports, World
from tests.support.processes.cluster import free_base_port
from tests.support.processes.free_ports import ADMIN_PORTS_SHIFT


@pytest.mark.parametrize(
    ("main", "admin"),
    [("h1:7400", "h1:64400"), ("[::]:7501", "[::]:64501"), ("10.0.0.1:6379", "10.0.0.1:63379"), ("h1:64400", "")],
)
def test_an_admin_port_has_the_host_of_its_main_port(main, admin):
    assert admin_address(main) == admin


def test_an_admin_port_that_the_node_uses_for_something_else_is_left_out():
    first, congruent = ("client", "h1:7401"), ("http", "h1:11401")
    assert with_admin_port([first], own=["h1:64401"]) == []
    assert with_admin_port([first, congruent], own=[]) == [first]


def test_an_admin_port_that_is_taken_is_reported_and_opens_once_it_is_free(monkeypatch):
    main, opened, world = f"127.0.0.1:{free_base_port() + ADMIN_PORTS_SHIFT + 49}", [], World()
    tasks = Tasks(Ports(world), Ports(world))
    tasks.start()
    with ExitStack() as stack, socket.create_server(split_address(admin_address(main))) as other:
        ports = AdminPorts(stack, [("http", main)])
        ports.serve(tasks, opened.append)
        world.run(60_000)
        assert not opened and not ports.fault(), "clusters on loopback may imply the same admin port"
        monkeypatch.setattr("quorate.server.network.admin_ports.is_loopback", lambda host: False)
        assert admin_address(main) in ports.fault()
        other.close()
        world.run(2_000)
        assert [listener.admin_of for listener in opened] == [main] and not ports.fault()
