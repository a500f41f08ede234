"""A …STORE command into one of its sources locks that always-writable key."""

from typing import Any

import pytest

from quorate.api.resp.server import RespServer
from quorate.values.elements.changes import REMOVE_SEEN
from quorate.values.request_parts import changes_of
from quorate.values.requests import WriteRequest
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.resp_session import Session

pytestmark = pytest.mark.cheap_cases


@pytest.fixture(params=["siblings", "lww"])
def cluster(request: pytest.FixtureRequest) -> RedisCluster:
    return RedisCluster(f"conflicts={request.param}")


def reply_when_interrupted(cluster: RedisCluster, command: str, before: int, meanwhile: str) -> Any:
    """Run `command`, and return its reply. Before its write with the action `before`, run the commands `meanwhile`."""
    node, held = cluster.nodes[1], []

    def put(request: WriteRequest, reply: Any, gave_up=None) -> None:
        if any(change.action == before for change in changes_of(request)):
            held.append((request, reply))
        else:
            node.put(request, reply)

    store = type("Slow", (), {"__getattr__": lambda _, name: getattr(node, name)})()
    store.put = put
    session = Session(server=RespServer(store, cluster.ports[1], cluster.ports[1]))
    session.send(command)
    cluster.world.run(100)
    assert held
    cluster.call(2, meanwhile)
    while held:
        node.put(*held.pop())
        cluster.world.run(100)
    return session.replies()[0]


@pytest.mark.sample(1)
@pytest.mark.parametrize("store", ["SINTERSTORE b:k b:k b:other", "SDIFFSTORE b:k b:k b:other"])
def test_an_sinterstore_or_sdiffstore_interrupted_by_a_bucket_conversion_can_be_repeated(
    cluster: RedisCluster, store: str
) -> None:
    cluster.call(1, "SADD b:k a b; SADD b:other b")
    refusal = reply_when_interrupted(cluster, store, REMOVE_SEEN, "KV.BUCKET b conflicts=none")
    assert str(refusal).startswith("UNAVAILABLE")
    assert [cluster.call(1, line) for line in ("SCARD b:k", store)] == [2, 1]
