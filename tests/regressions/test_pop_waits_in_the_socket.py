"""A client timed out while its node was stalled. The node then read the pop, took it for new, and lost its element."""

from __future__ import annotations

import socket

import pytest

from quorate.api.resp.server import RespServer
from quorate.core.limits import CLIENT_SWEEP_INTERVAL_MS
from quorate.core.ports import Clock
from tests.regressions.test_pop_behind_a_slow_reply import POPS
from tests.unit.node.serving.test_kept_lifetimes import Cluster
from tests.unit.resp_session import Session, command


class StalledClock:
    """Jumps ahead while no timer fires."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.wall_ms = clock.wall_ms
        self.stalled_ms = 0

    def monotonic_ms(self) -> float:
        return self._clock.monotonic_ms() + self.stalled_ms


def gets_job(cluster: Cluster, server: RespServer, pop: str, closes: bool) -> bool:
    """If the client `closes`, the kernel has the end of its stream before the node reads the pop."""
    client = Session(server=server)
    served, far_end = socket.socketpair()
    with served, far_end:
        client.transport.get_extra_info = {"socket": served}.get
        client.transport.is_closing = lambda: False
        if closes:
            far_end.shutdown(socket.SHUT_WR)
        client.connection.data_received(command(*pop.split()))
        cluster.world.run(100)
    [reply] = client.replies()
    client.connection.connection_lost(None)
    return "job" in str(reply)


def stalled_server(cluster: Cluster) -> RespServer:
    ports = cluster.ports[cluster.first]
    clock = StalledClock(ports)
    server = RespServer(cluster.nodes[cluster.first], clock, ports)
    clock.stalled_ms = 1_000
    return server


@pytest.mark.parametrize(("conflicts", "creation", "pop"), POPS)
@pytest.mark.parametrize("read_after_ms", [0, CLIENT_SWEEP_INTERVAL_MS + 1], ids=["before the sweep", "after it"])
def test_the_element_stays_for_a_client_that_waits(conflicts: str, creation: str, pop: str, read_after_ms: int) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, creation)
    server = stalled_server(cluster)
    cluster.world.run(read_after_ms)
    assert not gets_job(cluster, server, pop, closes=True)
    assert gets_job(cluster, server, pop, closes=False)


def test_a_half_closed_client_is_served_again_after_the_stall() -> None:
    cluster = Cluster()
    cluster.call(cluster.first, "SADD b:k job")
    server = stalled_server(cluster)
    cluster.world.run(2 * CLIENT_SWEEP_INTERVAL_MS + 1)
    assert gets_job(cluster, server, "SPOP b:k", closes=True)
