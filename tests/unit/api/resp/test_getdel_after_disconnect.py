"""A GETDEL cannot be undone, so it removes nothing for a disconnected client, and replies before most clients time
out."""

import pytest

from quorate.dynamo.quorum.messages import ForwardGet
from quorate.node.available.leases.messages import TakePrepareReply
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.redis_cluster import RedisCluster, flatten, hold_back, on_key, send, tagged_cluster
from tests.support.protocols.resp_session import Session
from tests.support.scenarios.pop_faults import TAKES, faults_of, start_pop_in_doubt

pytestmark = pytest.mark.cheap_cases


def time_out(client: Session) -> None:
    """Close the connection, as a Redis client library does on a timeout. The node sees only the end of the input."""
    client.connection.eof_received()


def until_ended(cluster: RedisCluster, client: Session) -> None:
    cluster.run_until(lambda: not client.server.pops_in_flight, "the command ends")
    for node in cluster.nodes.values():
        assert not node.router.leases.pending_takes._clients
        assert not node.router.leases.pending_takes._attempts


@pytest.mark.sample(2)
@pytest.mark.parametrize(("creation", "take", "wanted"), TAKES)
@pytest.mark.parametrize("was_deleted", [False, True])
def test_a_delayed_getdel_removes_nothing_after_its_client_has_left(creation, take, wanted, was_deleted) -> None:
    cluster = tagged_cluster()
    if was_deleted:
        cluster.call(cluster.first, on_key("SET @ old; FLUSHALL; wait 3000; PING"))
    cluster.call(cluster.first, on_key(f"{creation}; wait 10; PING"))
    let_go = hold_back(cluster, cluster.fallback, ForwardPut)
    client = send(cluster, cluster.fallback, on_key(take))
    cluster.world.run(600)
    time_out(client)
    let_go()
    until_ended(cluster, client)
    assert str(client.replies()[0]).startswith("UNAVAILABLE")
    assert flatten(cluster.call(cluster.second, on_key(take))) == wanted


def test_a_getdel_that_loses_a_race_does_not_remove_the_next_value() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SET @ job; wait 10; PING"))
    client = start_pop_in_doubt(cluster, "GETDEL @")
    assert cluster.call(cluster.second, on_key("GETDEL @")) == b"job"
    cluster.call(cluster.second, on_key("SET @ next"))
    time_out(client)
    cluster.heal()
    until_ended(cluster, client)
    assert cluster.call(cluster.second, on_key("wait 3000; GET @")) == b"next"


def test_a_getdel_with_an_unknown_outcome_is_not_completed_for_a_disconnected_client() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("INCRBY @ 5; wait 10; PING"))
    hold_back(cluster, cluster.fallback, TakePrepareReply)
    client = send(cluster, cluster.fallback, on_key("GETDEL @"))
    cluster.world.run(20)
    cluster.part(cluster.fallback)
    cluster.world.run(2_000)
    assert cluster.counter("takes_in_doubt") and not client.replies()
    time_out(client)
    cluster.heal()
    until_ended(cluster, client)
    assert cluster.call(cluster.second, on_key("wait 3000; GET @")) == b"5"


def test_a_half_closed_client_gets_its_getdel_value_in_the_error() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SET @ job; wait 10; PING"))
    client = start_pop_in_doubt(cluster, "GETDEL @")
    time_out(client)
    cluster.heal()
    until_ended(cluster, client)
    (reply,) = client.replies()
    assert str(reply).startswith("UNKNOWN") and str(reply).endswith("; taken=job")


def test_a_getdel_whose_client_disconnects_while_it_waits_removes_nothing() -> None:
    cluster = tagged_cluster("conflicts=none")
    cluster.call(cluster.first, on_key("SET @ job; wait 10; PING"))
    let_go = hold_back(cluster, cluster.fallback, ForwardGet)
    client = send(cluster, cluster.fallback, on_key("GETDEL @"))
    cluster.world.run(600)
    time_out(client)
    let_go()
    until_ended(cluster, client)
    assert cluster.call(cluster.second, on_key("wait 3000; GET @")) == b"job"


@pytest.mark.slow
@pytest.mark.parametrize(("creation", "take", "wanted"), TAKES)
@pytest.mark.parametrize("origin", ["second", "fallback"])
@pytest.mark.parametrize("fault", ["coordinator stalls", "coordinator dies"])
def test_a_failed_coordinator_only_delays_the_reply_to_getdel(creation, take, wanted, origin, fault) -> None:
    cluster = tagged_cluster()
    node = getattr(cluster, origin)
    begin, end = faults_of(cluster, node)[fault]
    transmit = cluster.transmit
    cluster.transmit = lambda sender, *rest: None if sender in cluster.muted else transmit(sender, *rest)
    for delay_ms in range(24):
        cluster.call(node, on_key(f"wait 5000; DEL @; {creation}; wait 10; PING"))
        client = send(cluster, node, on_key(take))
        cluster.world.run(delay_ms)
        if replies := client.replies():
            break
        begin()
        cluster.world.run(700)
        assert [flatten(reply) for reply in client.replies()] == [wanted], delay_ms
        end()
    assert replies and cluster.counter("takes_in_doubt"), "the fault has met every step"


@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("creation", ["INCRBY @ 5", "SET @ 2; INCRBY @ 3"])
def test_a_delete_with_a_context_can_be_repeated_anywhere_and_keeps_later_increments(conflicts, creation) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    context, rows = cluster.call(cluster.first, on_key(f"{creation}; KV.GET @"))
    for count, node in enumerate(2 * list(cluster.nodes), 1):
        assert isinstance(cluster.call(node, on_key(f"INCR @; KV.DEL @ CTX {context.decode()}")), bytes)
        assert (rows[0][0], int(cluster.call(node, on_key("GET @")))) == (b"5", count)
