"""A key that many clients write stays cheap after a stall, and the combining of its writes changes no answer."""

import pytest
from msgspec.structs import replace

from quorate.base.admission.limit import ABANDONED
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.requests import PutResult
from quorate.node.available.combined_writes import IN_FLIGHT_MAX, WAIT_MS_MAX
from quorate.values.elements.changes import DELETE
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.small_cluster import messages_of
from tests.support.clusters.stalls import pause, start
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.protocols.writes import make_write

pytestmark = pytest.mark.sample(3)


class HotKey:
    """The key k of bucket b, written through the node that is not among its replicas."""

    def __init__(self, conflicts="siblings"):
        self.cluster, servers = start(conflicts, 4)
        (self.target, *_), (self.origin,) = self.cluster.preference_list(b"k")
        self.server = servers[self.origin - 1]
        self.results = {}

    def send(self, name, gave_up=None, **fields):
        request = make_write(b"b", b"k", **({"value": name.encode()} | fields))
        self.cluster.nodes[self.origin].put(request, lambda result: self.results.update({name: result}), gave_up)

    def fill_window(self, **fields):
        for number in range(IN_FLIGHT_MAX):
            self.send(f"early{number}", **fields)

    def values(self):
        self.cluster.world.run(100)
        return self.cluster.values(self.target, b"k")

    def failures(self):
        return {name: result for name, result in self.results.items() if not isinstance(result, PutResult)}


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("fields", [{}, {"value": b"", "changes": DELETE}, {"value": b"", "delete": True}])
def test_a_stall_leaves_few_ids_in_the_record(conflicts, fields):
    key = HotKey(conflicts)
    key.cluster.talking.remove(key.target)
    pause(key.cluster, [key.target], 300)
    for number in range(300):
        key.send(str(number), **fields)
        key.cluster.world.run(0.5)
    key.cluster.world.run(1_000)
    assert (len(key.results), key.failures()) == (300, {})
    assert 0 < key.cluster.counter("forwards_repeated") < 20
    assert max(len(body or b"") for body in key.cluster.bodies(b"k")) < 500


def test_a_few_writers_never_wait_for_each_other():
    key = HotKey()
    key.fill_window()
    assert key.cluster.count_sent(ForwardPut) == IN_FLIGHT_MAX


def test_no_write_waits_long_for_those_in_flight():
    key = HotKey()
    key.cluster.holds = messages_of(ForwardReply)
    key.fill_window()
    key.send("late")
    key.cluster.world.run(WAIT_MS_MAX + 1)
    assert key.cluster.count_sent(ForwardPut) == IN_FLIGHT_MAX + 1


def test_the_context_of_a_combined_put_does_not_replace_the_value_that_was_stored():
    key = HotKey()
    key.fill_window()
    key.send("replaced")
    key.send("stored")
    assert key.values() == [b"stored"]
    assert key.cluster.counter("writes_combined") == 1
    key.send("next", context=key.results["replaced"].context)
    assert key.values() == [b"next", b"stored"]


def test_a_combined_put_does_not_lend_its_ttl():
    key = HotKey()
    key.fill_window()
    key.send("brief", ttl_ms=10)
    key.send("lasting")
    assert key.values() == [b"lasting"]


def test_only_one_of_many_dels_finds_the_key_and_announces_it():
    key = HotKey()
    subscriber, *clients = [ClusterClient(key.cluster, key.server) for _ in range(12)]
    subscriber.pipeline("CONFIG SET notify-keyspace-events KA", "SET b:k old")
    subscriber.call("PSUBSCRIBE", "__keyspace*")
    key.cluster.world.run(1_000)
    for client in clients:
        client.send("DEL b:k")
    assert sorted(client.reply() for client in clients) == [0] * 10 + [1]
    for client in clients:
        client.send("SET b:k new")
    assert [event[-1] for event in subscriber.pushed()] == [b"del"] + [b"set"] * 11
    assert key.cluster.counter("writes_combined") >= 10


def test_a_combined_del_that_is_sent_reports_the_key_and_the_others_do_not():
    key = HotKey()
    key.cluster.holds = messages_of(ForwardPut)
    key.fill_window(value=b"", changes=DELETE)
    key.cluster.holds = messages_of(())
    key.cluster.put(key.target, b"k", b"old")
    key.send("other", value=b"", changes=DELETE)
    key.send("sent", value=b"", changes=DELETE)
    assert key.values() == []
    assert [key.results[name].outcomes for name in ("sent", "other")] == [(1,), (0,)]


def test_the_write_of_a_departed_client_is_not_stored_and_takes_no_other_with_it():
    key, departed = HotKey(), []
    key.fill_window()
    key.send("waiting")
    key.send("departed", lambda: bool(departed))
    departed.append(True)
    assert (key.values(), key.failures()) == ([b"waiting"], {"departed": ABANDONED})


def test_a_value_that_the_replica_refuses_takes_no_other_with_it():
    key = HotKey()
    ports = key.cluster.nodes[key.target].ports
    ports.options = replace(ports.options, value_bytes_max=50)
    key.fill_window()
    key.send("small")
    key.send("large", value=b"x" * 51)
    assert (key.values(), list(key.failures())) == ([b"small"], ["large"])


def test_combined_writes_fail_with_the_one_that_was_sent():
    key = HotKey()
    key.cluster.drops = lambda sender, target, message: True
    key.fill_window(strict=True)
    key.send("other", strict=True)
    key.send("sent", strict=True)
    key.cluster.run_until(lambda: "sent" in key.results)
    assert key.failures()["other"] == key.failures()["sent"]


@pytest.mark.sample(4)
@pytest.mark.parametrize("fields", [{"w": 3}, {"strict": True}, {"operation": 7}, {"timeout_ms": 20}])
def test_a_write_with_other_guarantees_is_sent_itself(fields):
    key = HotKey()
    key.fill_window()
    key.send("special", **fields)
    key.send("plain")
    assert (key.values(), key.failures()) == ([b"plain"], {})
    assert key.cluster.count_sent(ForwardPut) == IN_FLIGHT_MAX + 2


def test_pipelined_writes_keep_their_order_among_a_crowd():
    key = HotKey()
    client = ClusterClient(key.cluster, key.server)
    key.cluster.holds = messages_of(ForwardReply)
    key.fill_window()
    key.cluster.world.run(10)
    key.cluster.holds = messages_of(())
    replies = client.pipeline("SET b:k 1 EX 9", "INCR b:k", "DEL b:k", "SET b:k 5", "APPEND b:k 0", "GET b:k")
    assert replies == [b"OK", 2, 1, b"OK", 2, b"50"]
