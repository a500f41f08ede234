"""A busy node's port drops clients that have given up in its backlog, but not those that sent and closed."""

import asyncio
import socket
import sys
import time

import pytest
import uvloop

from quorate.base.admission.fair_queue import FairQueue
from quorate.server.network.client_ports import AcceptedClients, Listener, Port
from tests.support.protocols.fake_store import FakeClock, FakeScheduler


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports how long a client has waited")
def test_a_client_that_gave_up_before_it_was_accepted_is_not_served():
    received = asyncio.Queue()

    class Recorder(asyncio.Protocol):
        def data_received(self, data):
            received.put_nowait(data)

    async def serve(listener, queue):
        port = Port(Listener("client", listener), AcceptedClients("redis", Recorder, 16, None, print), queue)
        async with asyncio.timeout(20):
            served = {await received.get(), await received.get()}
        port.close()
        return served

    queue = FairQueue(FakeClock(), FakeScheduler(), None)
    queue.is_peak = True
    queue.departures.add(1_000)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        gone, closed, waiting = [socket.create_connection(listener.getsockname()) for _ in range(3)]
        gone.send(b"gone")
        waiting.send(b"waiting")
        time.sleep(0.06)  # The kernel measures the clients' waits.
        gone.close()
        closed.send(b"closed")
        closed.close()
        with waiting:
            assert uvloop.run(serve(listener, queue)) == {b"waiting", b"closed"}
    assert queue.departures.total == 2
