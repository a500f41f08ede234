"""Overload on whole nodes: which requests are shed, their replies, and what must not be mistaken for overload."""

import pytest

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster


def test_requests_above_the_limit_are_shed_before_any_work_with_a_retry_time() -> None:
    cluster = SmallCluster(options=NodeOptions(in_flight_requests_max=40))
    cluster.delay_ms = {2: 50, 3: 50}
    cluster.sent.clear()
    replies: list[object] = []
    for index in range(60):
        cluster.nodes[1].put(PutRequest(b"b", b"k%d" % index, b"v"), replies.append)
    shed = [reply for reply in replies if isinstance(reply, Failure)]
    assert len(replies) == len(shed) == 20, "at once"
    assert all(reply.kind == "overloaded" and reply.retry_after_ms > 0 for reply in shed)
    cluster.world.run(2_000)
    assert sum(isinstance(reply, PutResult) for reply in replies) == 40
    assert all(body is None for index in range(40, 60) for body in cluster.bodies(b"k%d" % index))
    assert cluster.counter("requests_shed") == 20
    assert isinstance(cluster.put(1, b"again", b"v"), PutResult)


def test_a_slow_node_refuses_no_request_that_has_been_admitted() -> None:
    cluster = SmallCluster()
    cluster.delay_ms = {2: 130, 3: 130}
    replies: list[object] = []
    for index in range(200):
        cluster.nodes[1].put(PutRequest(b"b", b"k%d" % index, b"v"), replies.append)
        cluster.world.run(3)
    cluster.world.run(500)
    assert [type(reply) for reply in replies] == [PutResult] * 200


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("reading", [True, False])
def test_waiting_for_silent_replicas_is_not_reported_as_overload(reading: bool) -> None:
    cluster = SmallCluster(size=5)
    write_replicas, _ = cluster.preference_list(b"k")
    node = cluster.nodes[write_replicas[0]]
    node.load.retries.tokens = node.load.hedges.tokens = 0.0
    cluster.muted = set(write_replicas[1:])
    replies: list[object] = []
    for _ in range(300):
        if reading:
            cluster.nodes[write_replicas[0]].get(GetRequest(b"b", b"k"), replies.append)
        else:
            request = PutRequest(b"b", b"k", b"v", strict=True)
            cluster.nodes[write_replicas[0]].put(request, replies.append)
        cluster.world.run(1)
    cluster.world.run(2_000)
    assert len(replies) == 300
    assert not any(isinstance(reply, Failure) and reply.kind == "overloaded" for reply in replies)


def test_answered_requests_that_wait_for_stragglers_do_not_count_as_load() -> None:
    cluster = SmallCluster(size=5, options=NodeOptions(in_flight_requests_max=4_000))
    write_replicas, _ = cluster.preference_list(b"k")
    node = cluster.nodes[write_replicas[0]]
    cluster.muted = {write_replicas[2]}
    for index in range(96):
        result = cluster.put(write_replicas[0], b"k", b"%d" % index)
        assert isinstance(result, PutResult)
    assert node.load.in_flight == 0
    cluster.world.run(2_000)
    assert node.load.in_flight_bytes == 0


@pytest.mark.extended
def test_no_request_stays_counted_as_in_flight_however_it_ends() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    for step in range(6):
        for coordinator in (write_replicas[0], fallbacks[0], fallbacks[1]):
            for w in (1, 2, 3):
                cluster.put(coordinator, b"k", b"v", w=w, timeout_ms=200)
                cluster.get(coordinator, b"k", r=w)
                cluster.put(coordinator, b"k", b"v", w=w, strict=True, timeout_ms=200)
        if step == 0:
            cluster.muted = {write_replicas[1]}
        elif step == 1:
            cluster.muted = {write_replicas[1], write_replicas[2]}
        elif step == 2:
            cluster.kill(write_replicas[1])
        elif step == 3:
            cluster.kill(write_replicas[2])
        elif step == 4:
            cluster.muted = {write_replicas[0]}
    cluster.muted = set()
    cluster.world.run(5_000)
    for number in (write_replicas[0], *fallbacks):
        node = cluster.nodes[number]
        assert (node.load.in_flight, node.load.in_flight_bytes, len(node.peers.requests.pending)) == (0, 0, 0), number
    assert isinstance(cluster.get(write_replicas[0], b"k"), GetResult)
