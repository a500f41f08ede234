"""With `read_lease`, a leader serves reads alone, and nothing can make them stale while its lease lasts."""

from functools import partial

import pytest

from quorate.base.admission.limit import CLIENT, FORMER_LEADER, PEER, Limit
from quorate.dynamo.quorum.jobs import Get
from quorate.dynamo.quorum.messages import Read
from quorate.dynamo.requests import GetRequest
from quorate.replica.consensus.messages import Accept, GroupMessage
from quorate.values.consensus.read_leases import GRANT_MS, LEASE_MS, r_without_lease
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.unit.node.consistent.groups.group_cluster import GROUP, leaders_of

pytestmark = pytest.mark.extended

GET_LUA = "return redis.call('GET', KEYS[1])"
LIBRARY = """#!lua name=reads
redis.register_function{function_name='get', callback=function(keys) return redis.call('GET', keys[1]) end,
                        flags={'no-writes'}}"""
READS = [
    ([("GET", "b:x")], b"old"),
    ([("GET", "b:absent")], None),
    ([("HGET", "b:hash", "field")], b"1"),
    ([("LRANGE", "b:long", 500, 501)], [b"500", b"501"]),
    ([("MGET", "b:x", "b:absent")], [b"old", None]),
    ([("GET", "b:x"), ("LLEN", "b:long"), ("TTL", "b:x")], -1),
    ([("MULTI",), ("GET", "b:x"), ("HLEN", "b:hash"), ("EXEC",)], [b"old", 1]),
    ([("EVAL_RO", GET_LUA, 1, "b:x")], b"old"),
    ([("EVAL", f"#!lua flags=no-writes\n{GET_LUA}", 1, "b:x")], b"old"),
    ([("FCALL", "get", 1, "b:x")], b"old"),
]
NEED_A_MAJORITY = [
    [("SET", "b:x", "new", "NX")],
    [("SET", "b:absent", "new", "XX")],
    [("MSETNX", "b:x", 1, "b:absent", 1)],
    [("HSETNX", "b:hash", "field", 2)],
    [("RENAMENX", "b:hash", "b:x")],
    [("LPOP", "b:absent")],
    [("EXPIRE", "b:absent", 5)],
    [("EVAL", GET_LUA, 1, "b:x")],
    [("WATCH", "b:x"), ("MULTI",), ("GET", "b:x"), ("EXEC",)],
    [("KV.GET", "b:x", "R", 2)],
    [("GET", "unleased:x")],
    [("MGET", "b:x", "unleased:x")],
]


class LeaseCluster(TransactionCluster):
    """Three nodes, whose leader has just served a read."""

    def __init__(self, read_lease="true"):
        super().__init__(anti_entropy=True)
        for number in GROUP:
            self.server(number).configured_as_redis = True
        self.world.run(2_000)
        self.call(lambda reply: self.nodes[1].admin.set_bucket(b"", {"read_lease": read_lease}, reply))
        self.run(1, ("KV.BUCKET", "unleased", "read_lease=false"))
        self.run(1, ("SET", "b:x", "old"), ("HSET", "b:hash", "field", 1))
        self.world.run(3_000)
        (self.leader,) = leaders_of(self)
        self.follower, self.other = [number for number in GROUP if number != self.leader]
        self.renew()

    def run(self, number, *commands):
        client = self.client(number)
        client.send(*commands)
        return client.reply()

    def renew(self):
        """Let the group become idle, and then take a new lease."""
        self.world.run(500)
        for _ in range(2):
            self.run(self.leader, ("GET", "b:x"))
        self.sent.clear()

    def duration_ms(self, number, *command):
        began_us = self.world.loop.now_us
        assert self.run(number, command) in (b"OK", b"old")
        return (self.world.loop.now_us - began_us) / 1000

    def cut_off_leader_unnoticed(self):
        """Cut the leader's links, so that only its peers notice."""
        for number in (self.follower, self.other):
            self.cut_links |= {(self.leader, number), (number, self.leader)}
            self.nodes[number].on_disconnected(self.leader)


def test_a_leader_with_a_lease_serves_every_kind_of_read_alone():
    cluster = LeaseCluster()
    cluster.run(cluster.leader, ("RPUSH", "b:long", *range(1_000)), ("FUNCTION", "LOAD", LIBRARY))
    for commands, reply in READS:
        cluster.renew()
        assert cluster.run(cluster.leader, *commands) == reply
        assert not cluster.count_sent((Read, GroupMessage)), commands


@pytest.mark.parametrize("is_declined", [False, True])
def test_conditions_and_other_buckets_ask_a_majority_despite_a_lease(is_declined):
    cluster = LeaseCluster()
    if is_declined:
        cluster.run_here(cluster.leader)
    for commands in NEED_A_MAJORITY:
        cluster.renew()
        cluster.run(cluster.leader, *commands)
        assert cluster.count_sent((Read, Accept)), commands


@pytest.mark.parametrize("read", [("GET", "b:x"), ("MGET", "b:x", "b:y"), ("EVAL_RO", GET_LUA, 1, "b:x")])
def test_a_lease_shows_no_write_that_a_majority_lacks(read):
    cluster = LeaseCluster()
    cluster.drops = lambda sender, target, message: type(message) is Accept
    cluster.client(cluster.leader).send(("SET", "b:x", "new"))
    cluster.world.run(5)
    reader = cluster.client(cluster.leader)
    reader.send(read)
    assert cluster.run(cluster.leader, ("HGET", "b:hash", "field")) == b"1"
    cluster.world.run(20)
    assert not reader.has_reply()


def test_a_write_that_a_follower_has_acknowledged_is_read_at_the_leader():
    cluster = LeaseCluster()
    assert cluster.run(cluster.follower, ("SET", "b:x", "new")) == b"OK"
    assert cluster.run(cluster.leader, ("GET", "b:x")) == b"new"


def test_an_expiry_is_decided_before_a_leaseholder_shows_it():
    cluster = LeaseCluster()
    cluster.run(cluster.leader, ("PEXPIRE", "b:x", 10))
    cluster.world.run(15)
    cluster.sent.clear()
    assert cluster.run(cluster.leader, ("GET", "b:x")) is None
    assert any(message.entries for _, _, message in cluster.sent if type(message) is Accept)


def test_an_idle_group_renews_no_lease_and_a_rare_get_takes_one_round():
    cluster = LeaseCluster()
    for _ in range(3):
        cluster.world.run(5 * LEASE_MS)
        assert cluster.run(cluster.leader, ("GET", "b:x")) == b"old"
    cluster.world.run(5 * LEASE_MS)
    assert cluster.count_sent(GroupMessage) == 3 * 2


def test_gets_alone_take_a_lease_after_a_ring_change():
    cluster = LeaseCluster()
    cluster.run(1, ("KV.BUCKET", "other", "ttl=5"))
    cluster.renew()
    assert cluster.run(cluster.leader, ("GET", "b:x")) == b"old"
    assert not cluster.count_sent((Read, GroupMessage))


@pytest.mark.parametrize(("read_lease", "least_ms", "most_ms"), [("true", LEASE_MS - 20, 130), ("false", 0, 20)])
def test_a_failover_delays_only_writes_and_only_for_the_lease(read_lease, least_ms, most_ms):
    cluster = LeaseCluster(read_lease)
    cluster.kill(cluster.leader)
    for number in 2 * [cluster.follower, cluster.other]:
        assert cluster.duration_ms(number, "GET", "b:x") < 10
    assert least_ms <= cluster.duration_ms(cluster.follower, "SET", "b:x", "new") < most_ms


def test_a_leader_that_hands_over_ends_its_lease():
    cluster = LeaseCluster()
    cluster.nodes[cluster.leader].consensus.groups.hand_over()
    cluster.world.run(2)
    assert cluster.duration_ms(cluster.follower, "SET", "b:x", "new") < 20
    assert cluster.leader not in leaders_of(cluster)


def test_restarted_voters_respect_the_lease_that_they_may_have_granted():
    cluster = LeaseCluster()
    cluster.cut_off_leader_unnoticed()
    began_us = cluster.world.loop.now_us
    for number in (cluster.follower, cluster.other):
        cluster.kill(number)
        cluster.join(number)
    cluster.run_until(lambda: cluster.run(cluster.follower, ("SET", "b:x", "new")) == b"OK")
    assert cluster.world.loop.now_us - began_us >= 1000 * GRANT_MS


@pytest.mark.parametrize("witness", ["reply", "get"])
def test_a_flush_shows_only_after_the_lease_of_a_leader_that_is_cut_off(witness):
    cluster = LeaseCluster()
    cluster.cut_off_leader_unnoticed()
    assert cluster.run(cluster.leader, ("GET", "b:x")) == b"old"
    flusher = cluster.client(cluster.follower)
    flusher.send(("KV.DROP", "b"))
    if witness == "reply":
        assert not isinstance(flusher.reply(), Exception)
    else:
        cluster.run_until(lambda: cluster.run(cluster.other, ("GET", "b:x")) is None)
    assert cluster.run(cluster.leader, ("GET", "b:x")) != b"old"


@pytest.mark.parametrize("origin", [CLIENT, PEER, FORMER_LEADER])
def test_a_read_that_avoids_the_lease_survives_a_lower_n(origin):
    """Such a read names the bucket's r, and may be routed again under a later ring."""
    cluster = LeaseCluster()
    request = GetRequest(b"b", b"x", r_without_lease(cluster.bucket_view().properties))
    assert cluster.run(1, ("KV.BUCKET", "b", "n=1", "r=1", "w=1"))
    cluster.run_until(lambda: all(node.view.bucket(b"b").n == 1 for node in cluster.nodes.values()))
    (number,) = Get(cluster.bucket_view(), request, print, Limit(cluster.nodes[1].ports.clock)).placement.read_replicas
    node = cluster.nodes[number]
    result = cluster.call(lambda reply: node.get(request, reply, Limit(node.ports.clock, origin, 1_000)))
    assert [one.value for one in result.siblings] == [b"old"]
    assert cluster.call(partial(node.get, request)).kind == "caller", "a client's own r is still checked"
