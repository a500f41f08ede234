"""A stopping node hands out no jobs, and lets workers record those that they have."""

import pytest

from tests.planted_bugs import caught
from tests.unit.isolated_sessions import Clients
from tests.unit.resp_session import Session, command

pytestmark = pytest.mark.extended
SCRIPT = "return redis.call('RPOPLPUSH', KEYS[1], KEYS[2])"


def test_a_pop_closes_its_connection_after_the_earlier_replies():
    clients = Clients(3)
    other = clients.client(1)
    other.call("LPUSH", "b:jobs", "job")
    for pop in "RPOP", "BRPOP", "MULTI", "EVAL", "EVALSHA":
        worker = clients.client(2)
        digest = worker.call("SCRIPT", "LOAD", SCRIPT)
        clients.servers[2].is_stopping = True
        sent = {
            "RPOP": command("RPOP", "b:jobs"),
            "BRPOP": command("BRPOP", "b:jobs", 0),
            "MULTI": command("MULTI") + command("RPOP", "b:jobs") + command("EXEC"),
            "EVAL": command("EVAL", SCRIPT, 2, "b:jobs", "b:active"),
            "EVALSHA": command("EVALSHA", digest, 2, "b:jobs", "b:active"),
        }[pop]
        worker.connection.data_received(command("HSET", "b:unacked", pop, 1) + sent + command("DEL", "b:jobs"))
        clients.cluster.world.run(200)
        assert worker.replies() == ([1, b"OK"] if pop == "MULTI" else [1]) and worker.transport.closed
        assert other.call("LLEN", "b:jobs") == 1


def test_a_waiting_worker_gets_no_job():
    clients = Clients(3)
    worker, other = clients.client(2), clients.client(1)
    worker.connection.data_received(command("BRPOP", "b:jobs", 0))
    clients.cluster.world.run(200)
    clients.servers[2].is_stopping = True
    other.call("LPUSH", "b:jobs", "job")
    clients.cluster.world.run(1_000)
    assert worker.replies() == [] and other.call("RPOP", "b:jobs") == b"job"


def test_a_transaction_that_was_queued_before_the_stop_runs_whole():
    worker = Session()
    for queued in ["MULTI"], ["SET", "b:jobs", "job"], ["GETDEL", "b:jobs"]:
        worker.call(*queued)
    worker.server.is_stopping = True
    assert worker.call("EXEC") == [b"OK", b"job"]


@pytest.mark.sources
def test_it_is_noticed_if_a_stopping_node_pops():
    with caught("a-stopping-node-pops"):
        test_a_pop_closes_its_connection_after_the_earlier_replies()
