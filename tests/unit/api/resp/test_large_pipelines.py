"""A command does not use up its time limit behind the earlier commands of its own connection."""

import pytest

from quorate.base import limits
from quorate.base.failure import Failure
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.protocols.resp_session import Session, command
from tests.support.scenarios.isolated_sessions import Clients

MEMBERS = 3_000


def members_of_batch(number):
    return range(number * MEMBERS, (number + 1) * MEMBERS)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "words",
    [
        lambda number: ("SADD", "k", *members_of_batch(number)),
        lambda number: ("SADD", f"k{number}", *members_of_batch(number)),
        lambda number: ("HSET", "k", *members_of_batch(number)),
        lambda number: ("HSET", "k", number, b"x" * 1_000_000),
    ],
    ids=["one set", "many sets", "many fields", "large fields"],
)
def test_only_a_few_large_commands_of_a_pipeline_run_concurrently(words):
    session, count = Session(), 8
    session.store.mode = "held"
    session.receive(b"".join([command(*words(number)) for number in range(count)]))
    while session.store.held:
        assert len(session.store.held) <= 5
        session.store.release()
        session.scheduler.run()
    assert [type(reply) for reply in session.replies()] == [int] * count
    assert session.connection.pipeline.in_flight == 0


def test_a_long_command_queue_does_not_time_out_while_it_makes_progress():
    session, count = Session(), 10
    session.store.mode = "held"
    session.receive(command("KV.PUT", "k", "v") * count)
    while session.store.held:
        session.clock.monotonic += limits.REQUEST_TIMEOUT_MAX_MS // 3
        session.store.release()
    session.scheduler.run()
    assert [isinstance(reply, Exception) for reply in session.replies()] == [False] * count


def test_a_delete_of_always_writable_keys_succeeds_despite_overload(monkeypatch):
    clients, refusals = Clients(3, BucketProperties()), [Failure("overloaded", "too many requests", [], 10)] * 5
    client, node, put = clients.client(), clients.cluster.nodes[1], clients.cluster.nodes[1].put
    client.call("MSET", "a", 1, "b", 2)
    monkeypatch.setattr(
        node, "put", lambda request, reply, gave_up=None: reply(refusals.pop()) if refusals else put(request, reply)
    )
    client.send(("DEL", "a", "b", "c"))
    assert client.replies(500) == [2] and not refusals


@pytest.mark.extended
def test_a_command_with_more_than_65536_arguments_runs_or_is_refused_without_a_disconnect():
    client, names = Clients().client(), [b"k%d" % (number % 10) for number in range(70_000)]
    lines = [("SET", "k1", "v"), ("EXISTS", *names), ("DEL", *names), ("WATCH", *names), ("GET", "k1")]
    *done, refused, last = client.together(*lines)
    assert done == [b"OK", 7_000, 1] and "at most 65536" in refused and last is None
