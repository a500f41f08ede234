"""A stopping node lets workers record their jobs, and a node is ready only when the next node can safely be stopped."""

import pytest
from msgspec.structs import replace

from quorate.api.resp.traffic.last_pipelines import POLL_MS, LastPipelines
from quorate.dynamo.requests import PutResult
from tests.support.clusters import small_cluster
from tests.support.protocols.resp_session import Session, command
from tests.support.scenarios.isolated_sessions import Clients
from tests.support.scenarios.planted_bugs import caught

pytestmark = pytest.mark.extended
SCRIPT = "return redis.call('RPOPLPUSH', KEYS[1], KEYS[2])"


def test_a_stopping_node_does_not_begin_a_lone_pop():
    clients = Clients(3)
    other = clients.client(1)
    other.call("LPUSH", "b:jobs", "job")
    digest = clients.client(2).call("SCRIPT", "LOAD", SCRIPT)
    clients.servers[2].is_stopping = True
    keys = (2, "b:jobs", "b:active")
    for pop in ("RPOP", "b:jobs"), ("EVAL", SCRIPT, *keys), ("EVALSHA", digest, *keys):
        worker = clients.client(2)
        worker.connection.data_received(command(*pop))
        worker.connection.data_received(command("DEL", "b:jobs"))
        clients.cluster.world.run(200)
        assert worker.replies() == [] and other.call("LLEN", "b:jobs") == 1


def test_a_stopping_node_tells_a_python_client_that_its_pop_was_not_done():
    clients = Clients(3)
    worker = clients.client(2)
    worker.call("KV.CLUSTER", "UNORDERED")
    worker.call("LPUSH", "b:jobs", "job")
    clients.servers[2].is_stopping = True
    assert worker.call("RPOP", "b:jobs").startswith("UNAVAILABLE")
    assert worker.call("LLEN", "b:jobs") == 1


INCR = command("INCR", "b:count")
PIPELINES = {
    "a pop": ([INCR + command("LPOP", "b:jobs") + INCR], 3),
    "a blocking pop": ([INCR + command("BLPOP", "b:jobs", 0) + INCR], 3),
    "a transaction": ([INCR + command("MULTI"), command("LPOP", "b:jobs"), INCR + command("EXEC")], 5),
    "several packets": ([INCR, INCR[:9], INCR[9:], command("LPOP", "b:jobs"), INCR], 4),
    "more than runs at once": ([INCR * 1_200, INCR], 1_201),
}


@pytest.mark.parametrize("kind", PIPELINES)
def test_a_stopping_node_answers_a_whole_pipeline_and_begins_no_other(kind):
    packets, count = PIPELINES[kind]
    clients = Clients(3)
    worker = clients.client(2)
    clients.servers[2].is_stopping = True
    last = LastPipelines(clients.servers[2].connections)
    for packet in packets:
        worker.connection.data_received(packet)
        assert not last.poll()
        clients.cluster.world.run(POLL_MS)
    assert not b"".join(worker.transport.written).endswith(b"\n"), "the client cannot begin its next pipeline yet"
    assert any(last.poll() for _ in map(clients.cluster.world.run, [POLL_MS] * 500))
    worker.connection.data_received(INCR)
    clients.cluster.world.run(200)
    assert len(worker.replies()) == count
    assert int(clients.client(1).call("GET", "b:count")) == b"".join(packets).count(INCR)


def test_a_stop_ends_although_one_client_keeps_sending_and_another_stalls():
    clients = Clients(3)
    sender = clients.client(2)
    clients.client(2).connection.data_received(INCR[:9])
    last = LastPipelines(clients.servers[2].connections)
    for _ in range(60):
        is_done = last.poll()
        sender.connection.data_received(INCR)
        clients.cluster.world.run(POLL_MS)
    assert is_done and len(sender.replies()) == int(clients.client(1).call("GET", "b:count")) < 60


def test_a_stopping_node_gives_no_job_to_a_waiting_worker():
    clients = Clients(3)
    worker, other = clients.client(2), clients.client(1)
    worker.connection.data_received(command("BRPOP", "b:jobs", 0))
    clients.cluster.world.run(200)
    clients.servers[2].is_stopping = True
    other.call("LPUSH", "b:jobs", "job")
    clients.cluster.world.run(1_000)
    assert worker.replies() == [] and other.call("RPOP", "b:jobs") == b"job"


@pytest.mark.parametrize("node", [1, 2])
def test_a_stopping_node_leaves_a_new_blocking_pop_unanswered_and_keeps_its_connection_open(node):
    clients = Clients(3)
    worker, other = clients.client(node), clients.client(3)
    other.call("LPUSH", "b:jobs", "job")
    clients.servers[node].is_stopping = True
    worker.connection.data_received(
        command("BRPOP", "b:jobs", 0) + command("BLMOVE", "b:jobs", "b:active", "LEFT", "LEFT", 0)
    )
    clients.cluster.world.run(1_000)
    assert worker.replies() == [] and not worker.transport.closed and other.call("LLEN", "b:jobs") == 1


def test_a_transaction_that_was_queued_before_a_stop_runs_completely():
    worker = Session()
    for queued in ["MULTI"], ["SET", "b:jobs", "job"], ["GETDEL", "b:jobs"]:
        worker.call(*queued)
    worker.server.is_stopping = True
    assert worker.call("EXEC") == [b"OK", b"job"]


@pytest.mark.sources
def test_the_tests_catch_a_stopping_node_that_still_pops():
    with caught("a-stopping-node-pops"):
        test_a_stopping_node_does_not_begin_a_lone_pop()


def test_a_rolling_restart_can_continue_although_a_cached_dns_name_has_hidden_a_peer(monkeypatch):
    member = small_cluster.member
    monkeypatch.setattr(small_cluster, "member", lambda n, region: replace(member(n, region), peer_address=f"n{n}:1"))
    cluster = small_cluster.SmallCluster()
    cluster.kill(2)
    cluster.boot(2)
    cluster.connect(1, 2)
    for second in range(60):
        cluster.world.run(1_000)
        if not cluster.nodes[2].unready_reason():
            break
        if second == 30:
            cluster.connect(2, 3)
    cluster.kill(1)
    assert isinstance(cluster.put(2, b"k", b"v"), PutResult)


@pytest.mark.sources
def test_the_tests_catch_a_node_that_stops_before_dns_caches_expire(monkeypatch):
    with caught("a-node-does-not-outwait-dns"):
        test_a_rolling_restart_can_continue_although_a_cached_dns_name_has_hidden_a_peer(monkeypatch)
