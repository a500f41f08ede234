"""A delete without a context needs a reachable replica, in the Python client and over HTTP."""

import http.client
from collections.abc import Callable
from functools import partial

import pytest

import quorate
from quorate.cli.connections.link import Link
from tests.support.processes.cluster import MakeCluster
from tests.support.processes.settled import eventually, wait_until_all_connected, wait_until_hints_are_delivered

pytestmark = pytest.mark.integration


def request_status(address: str, method: str, path: str, body: bytes | None = None) -> int:
    connection = http.client.HTTPConnection(address, timeout=20)
    try:
        connection.request(method, f"/v1/buckets/b/keys/{path}", body)
        return connection.getresponse().status
    finally:
        connection.close()


def is_refused(write: Callable[[], object]) -> bool:
    """Run a write that must fail. True if it was refused, False if an attempt timed out and its outcome is unknown."""
    with pytest.raises((quorate.Unavailable, quorate.OutcomeUnknown)) as caught:
        write()
    assert caught.type is not quorate.OutcomeUnknown or "no answer within" in str(caught.value)
    return caught.type is not quorate.OutcomeUnknown


def test_puts_are_accepted_and_removals_are_refused_while_all_replicas_are_down(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(5)
    with quorate.connect(cluster.addresses, timeout_ms=10_000) as db:
        context = db.bucket("b").put("k", "old")
    with Link(cluster.address(1)) as link:
        names = [copy["node"] for copy in link.document("KV.WHERE", "b:k")["replicas"]]
    replicas = [member.number for member in cluster.members if member.name in names]
    fallback = next(member for member in cluster.members if member.number not in replicas)
    for number in replicas:
        cluster.node(number).kill()
    address = fallback.http_address
    eventually("a fallback accepts a put", lambda: request_status(address, "PUT", "k", b"new") == 204)

    assert request_status(address, "DELETE", "k") == 503
    assert request_status(address, "PUT", "other?ttl=1", b"brief") == 204
    with quorate.connect(fallback.client_address, timeout_ms=1_000) as db:
        bucket = db.bucket("b")
        eventually("the removal is refused", partial(is_refused, lambda: bucket.delete("k")))
        bucket.delete("k", context, timeout_ms=10_000)

    for number in replicas:
        cluster.restart(number)
    with Link(fallback.client_address) as link:
        wait_until_all_connected(link, names=[member.name for member in cluster.members])
        wait_until_hints_are_delivered(link)
    with quorate.connect(cluster.addresses, timeout_ms=10_000) as db:
        assert db.bucket("b").get("k", r=3).value == b"new"
