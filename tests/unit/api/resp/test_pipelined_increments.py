"""The increments of a pipeline get the replies that Redis gives, whatever happens to their requests."""

from itertools import accumulate

import pytest

from quorate.base.failure import Failure
from tests.support.clusters.stalls import start
from tests.support.protocols.cluster_client import ClusterClient

pytestmark = pytest.mark.parametrize("conflicts", ["siblings", "none"])


def connect(conflicts, refused=None):
    """Return a client, and the puts of its node. The put with the number `refused` finds the node overloaded."""
    cluster, servers = start(conflicts)
    client = ClusterClient(cluster, servers[cluster.preference_list(b"k")[0][1] - 1])
    client.call("DEL", "b:k")
    store, puts = client.connection.store, []

    class Counting:
        def __getattr__(self, name):
            return getattr(store, name)

        def put(self, request, reply, gave_up=None):
            puts.append(request)
            if len(puts) == refused:
                reply(Failure("overloaded", "try again", [], 10))
            else:
                store.put(request, reply, gave_up)

    client.connection.store = client.connection.server.database.store = Counting()
    return client, puts


@pytest.mark.parametrize("refused", [1, 2])
def test_a_retried_increment_is_not_overtaken(conflicts, refused):
    client, puts = connect(conflicts, refused)
    amounts = range(1, 301)
    client.send(*[f"INCRBY b:k {amount}" for amount in amounts])
    assert client.wait_for_replies() == list(accumulate(amounts))
    assert refused < len(puts) < 10


@pytest.mark.parametrize("amounts", [[1] * 50, [-3] * 50, [5, 2**62, -(2**62), 0, 7]])
def test_each_reply_is_the_sum_so_far(conflicts, amounts):
    client, _ = connect(conflicts)
    client.send(*[f"INCRBY b:k {amount}" for amount in amounts])
    assert client.wait_for_replies() == list(accumulate(amounts))


def test_only_the_increments_beyond_the_limit_fail(conflicts):
    client, _ = connect(conflicts)
    most = 2**63 - 1
    client.call("SET", "b:k", most - 3)
    client.send(*["INCR b:k"] * 5)
    found = client.wait_for_replies()
    assert found[:3] == [most - 2, most - 1, most] and all("overflow" in str(one) for one in found[3:])


def test_an_overflow_fails_only_its_own_increment(conflicts):
    client, _ = connect(conflicts)
    most = 2**63 - 1
    client.send(f"SET b:k {most - 1}", "INCR b:k", "INCR b:k", "DECRBY b:k 5", "GET b:k")
    _, first, second, *others = client.wait_for_replies()
    assert (first, others) == (most, [most - 5, b"%d" % (most - 5)])
    assert "overflow" in str(second)


def test_each_increment_has_its_keyspace_event(conflicts):
    client, _ = connect(conflicts)
    listener = ClusterClient(client.cluster, client.connection.server)
    listener.call("CONFIG", "SET", "notify-keyspace-events", "KEA")
    listener.call("SUBSCRIBE", "__keyspace@0__:b:k")
    client.cluster.world.run(2_000)
    client.send(*["INCR b:k"] * 5)
    assert client.wait_for_replies() == [1, 2, 3, 4, 5]
    client.cluster.world.run(500)
    assert [message[-1] for message in listener.pushed()] == [b"incrby"] * 5
