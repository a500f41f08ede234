"""A liveness probe must not end a node that rebuilds its store."""

import asyncio
import socket
from contextlib import closing
from http.client import HTTPConnection
from types import SimpleNamespace

from quorate.server.process import NodeProcess


def test_a_node_reports_alive_but_not_ready_while_it_rebuilds_its_store():
    with socket.create_server(("127.0.0.1", 0)) as free:
        address, statuses = f"127.0.0.1:{free.getsockname()[1]}", []

    def rebuild(damage):
        for path in "/healthz", "/readyz":
            with closing(HTTPConnection(address, timeout=10)) as probe:
                probe.request("GET", path)
                statuses.append(probe.getresponse().status)

    standing = SimpleNamespace(listen={"http": address})
    process = SimpleNamespace(
        healing=SimpleNamespace(rebuild=rebuild), _standing=standing, _tls=None, _shared_addresses={}
    )
    asyncio.run(NodeProcess.heal(process, None))
    assert statuses == [200, 503]
