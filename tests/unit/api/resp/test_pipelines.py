"""Long pipelines: a node accepts them however slow it is, and limits their requests in flight.

Otherwise one pipeline of thousands of commands would make an idle node reply OVERLOADED.
"""

import hiredis
import pytest

from quorate.api.resp.server import RespServer
from quorate.base import limits
from quorate.base.failure import Failure
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.resp_session import Session, command

OVERLOADED_FAILURE = Failure("overloaded", "too many requests are in flight", [], 100)


def test_a_pipeline_has_a_bounded_number_of_requests_in_flight() -> None:
    session = Session()
    session.store.mode = "held"
    count = 5 * limits.PIPELINE_REQUESTS_MAX
    session.receive(b"".join(command("GET", f"k{i}") for i in range(count)))
    assert not session.transport.reading
    most = 0
    while session.store.held:
        most = max(most, len(session.store.held))
        session.store.release(len(session.store.held) - 1)
        session.scheduler.run()
    assert most == limits.PIPELINE_REQUESTS_MAX
    assert session.replies() == [None] * count
    assert session.transport.reading
    assert session.connection.pipeline.in_flight == 0


def test_each_request_of_a_multi_key_command_counts_towards_the_in_flight_limit() -> None:
    session = Session()
    session.store.mode = "held"
    keys = [f"k{i}" for i in range(limits.FAN_OUT_REQUESTS_MAX)]
    session.receive(command("MGET", *keys) * 9)
    assert len(session.store.held) <= limits.PIPELINE_REQUESTS_MAX
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    assert session.replies() == [[None] * len(keys)] * 9
    assert session.connection.pipeline.in_flight == 0


@pytest.mark.parametrize("step", range(4))
def test_a_pipeline_waits_for_an_overloaded_node_to_recover_instead_of_failing(step: int) -> None:
    session = Session()
    session.call("SET", "c", 0)
    session.replies()
    session.store.mode = "held"
    lines = [("SET", "a", 1), ("GET", "a"), ("MSET", "a", 2, "b", 3), ("DEL", "c"), ("EXPIRE", "b", 100), ("GET", "b")]
    session.receive(b"".join(command(*line) for line in lines))
    for _ in range(step):
        session.store.release()
    session.store.fail_next = [OVERLOADED_FAILURE] * 3
    while len(session.connection.pipeline.pending):
        while session.store.held:
            session.store.release()
            session.scheduler.run()
        session.pass_time(100)
    assert session.replies() == [b"OK", b"1", b"OK", 1, 1, b"3"]
    assert session.connection.pipeline.in_flight == 0


@pytest.mark.slow
def test_an_overloaded_node_gets_fewer_requests_at_a_time_until_it_has_recovered() -> None:
    session = Session()
    session.store.fail_next = [OVERLOADED_FAILURE] * 100
    count = 100 * limits.PIPELINE_REQUESTS_MAX
    session.receive(b"".join(command("GET", f"k{i}") for i in range(count)))
    assert session.connection.pipeline.in_flight_max == limits.PIPELINE_REQUESTS_MIN
    while session.connection.pipeline.pending:
        session.pass_time(100)
    assert session.replies() == [None] * count
    session.store.mode = "held"
    session.receive(b"".join(command("GET", f"k{i}") for i in range(count)))
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    assert session.connection.pipeline.in_flight_max == limits.PIPELINE_REQUESTS_MAX


def test_waiting_for_an_overloaded_node_has_a_time_limit() -> None:
    session = Session()
    session.store.fail_next = [OVERLOADED_FAILURE] * 1_000
    session.receive(command("GET", "a") + command("GET", "b"))
    waited_ms = 0
    while session.connection.pipeline.pending:
        session.pass_time(100)
        waited_ms += 100
    assert waited_ms == limits.COMMAND_WAIT_MS_MAX
    assert all(isinstance(reply, hiredis.ReplyError) for reply in session.replies())


def test_only_an_ordered_connection_without_a_timeout_waits_for_an_overloaded_node() -> None:
    session = Session()
    session.store.fail_next = [OVERLOADED_FAILURE]
    assert session.call("SET", "a", 1) == b"OK"
    session.replies()
    session.store.fail_next = [OVERLOADED_FAILURE]
    session.receive(command("KV.PUT", "a", 1, "TIMEOUT", 100) + command("PING"))
    refused, pong = session.replies()
    assert str(refused).startswith("OVERLOADED") and pong == b"PONG"
    session.call("KV.CLUSTER", "UNORDERED")
    session.replies()
    session.store.fail_next = [OVERLOADED_FAILURE]
    session.receive(command("SET", "a", 1) + command("PING"))
    assert str(session.replies()[0]).startswith("OVERLOADED")


def test_waiting_commands_are_dropped_when_their_client_times_out() -> None:
    session = Session()
    session.store.fail_next = [OVERLOADED_FAILURE]
    session.receive(command("SET", "a", 1) + command("PING"))
    session.time_out()
    session.pass_time(100)
    assert session.store.data.records == {}


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, pytest.param(5, marks=pytest.mark.slow)])
def test_a_long_pipeline_completes_on_a_slow_cluster(node: int) -> None:
    cluster = SmallCluster(size=5)
    cluster.delay_ms = dict.fromkeys(cluster.nodes, 105)
    ports = cluster.ports[node]
    session = Session(server=RespServer(cluster.nodes[node], ports, ports))
    count = 2_000
    lines = [("SET", f"k{i}", i) for i in range(count)] + [("DEL", f"k{i}") for i in range(count)]
    session.send(*lines)
    replies: list[object] = []
    while len(replies) < len(lines):
        cluster.world.run(100)
        replies += session.replies()
    # A node may mistake such slow replicas for silent ones. It then refuses a DEL, which must have changed nothing.
    refused = [at for at in range(count, len(lines)) if str(replies[at]).startswith("UNAVAILABLE")]
    assert len(refused) < count // 10
    cluster.delay_ms = {}
    cluster.world.run(5_000)
    for at in refused:
        session.connection.data_received(command(*lines[at]))
        cluster.world.run(100)
        (replies[at],) = session.replies()
    # If it has forwarded the DEL before that mistake, it cannot know the outcome.
    unknown = [at for at in range(count, len(lines)) if str(replies[at]).startswith("UNKNOWN")]
    assert len(unknown) < count // 100
    assert replies[:count] == [b"OK"] * count
    assert replies[count:].count(1) == count - len(unknown)
