"""What a host's health checks say about its shared ports."""

import asyncio
import socket

from quorate.base.limits import HOST_OPEN_WAIT_S
from quorate.server.host.channel import Heartbeat
from quorate.server.host.gateway import Gateway
from quorate.server.host.health import WorkerHealth
from tests.support.processes.free_ports import free_ports

CUT_OFF = Heartbeat("too few replicas can be reached", is_last_resort=True)


def is_listening(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def test_a_lone_host_is_a_last_resort_only_once_its_redis_port_is_open():
    (port,) = free_ports(1)

    async def start_alone():
        gateway, seen = Gateway({"client": f"127.0.0.1:{port}"}, {}, None), []
        async with gateway.serving():
            gateway.workers["h1.1"] = WorkerHealth("h1.1")
            await gateway.connect("h1.1")
            for _ in range(HOST_OPEN_WAIT_S + 1):
                gateway._on_notice("h1.1", CUT_OFF)
                seen.append((not gateway._health.unusable, is_listening(port)))
                gateway.tick()
            gateway.disconnect("h1.1")
        return seen

    assert asyncio.run(start_alone()) == [(False, False)] * HOST_OPEN_WAIT_S + [(True, True)]
