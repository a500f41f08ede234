"""A pop was done while its reply waited behind an earlier one. If the client then left, the element was lost."""

from __future__ import annotations

from typing import Any

import pytest

from quorate.api.resp.server import RespServer
from quorate.core.store import GetRequest
from tests.unit.node.serving.test_kept_lifetimes import Cluster
from tests.unit.resp_session import Session, command

ANYWHERE = [
    ("SADD b:k job", "SPOP b:k"),
    ("ZADD b:k 1 job", "ZPOPMIN b:k"),
    ("ZADD b:k 1 job", "ZMPOP 2 b:empty b:k MAX"),
    ("SET b:k job", "GETDEL b:k"),
]
POPS = [
    *[(conflicts, *case) for conflicts in ("none", "siblings") for case in ANYWHERE],
    ("none", "RPUSH b:k job", "LPOP b:k"),
    ("none", "RPUSH b:k job", "LMPOP 2 b:empty b:k LEFT"),
    ("none", "XADD b:k 1-1 name job; XGROUP CREATE b:k g 0", "XREADGROUP GROUP g c NOACK STREAMS b:k >"),
]


class Pipeline(Session):
    """Its first command, a GET, is answered only after `go_on`."""

    def __init__(self, cluster: Cluster, *lines: str) -> None:
        node, ports = cluster.nodes[cluster.first], cluster.ports[cluster.first]
        get = node.get

        def slow_get(request: GetRequest, reply: Any) -> None:
            if request.key == b"slow":
                self.go_on = lambda: get(request, reply)
            else:
                get(request, reply)

        node.get = slow_get
        super().__init__(server=RespServer(node, ports, ports))
        self.connection.data_received(b"".join(command(*line.split()) for line in ("GET b:slow", *lines)))
        cluster.world.run(600)
        node.get = get


@pytest.mark.parametrize(("conflicts", "creation", "pop"), POPS)
def test_the_element_stays_for_another_client(conflicts: str, creation: str, pop: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, creation)
    for before in ((), ("TYPE b:k",)):  # With the second, the pop first waits for its key.
        for leave in ("reset", "close"):
            client = Pipeline(cluster, *before, pop)
            client.connection.connection_lost(None) if leave == "reset" else client.connection.eof_received()
            client.go_on()
            cluster.world.run(100)
            assert "job" not in str(client.replies()) and not client.connection.pending
    client = Pipeline(cluster, "TYPE b:k", pop, pop)
    client.go_on()
    cluster.world.run(100)
    assert ["job" in str(reply) for reply in client.replies()] == [False, False, True, False]


def test_other_commands_do_not_wait_with_the_pop() -> None:
    cluster = Cluster()
    Pipeline(cluster, "SPOP b:k", "SET b:other done")
    assert cluster.call(cluster.second, "GET b:other") == b"done"


def test_a_pop_waits_while_its_client_reads_no_replies() -> None:
    cluster = Cluster()
    cluster.call(cluster.first, "SADD b:k job")
    client = Pipeline(cluster, "SPOP b:k")
    client.connection.pause_writing()
    client.go_on()
    assert cluster.call(cluster.second, "wait 100; SCARD b:k") == 1
    client.connection.resume_writing()
    cluster.world.run(100)
    assert client.replies() == [None, b"job"]
