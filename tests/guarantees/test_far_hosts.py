"""Questions about all keys do without a far host, clients are sent elsewhere, and hosts notice when all move apart."""

from functools import partial

import pytest

from quorate.base.feature_level import LEVEL_0_17
from quorate.client.policy.housekeeping import learn_ring
from quorate.client.policy.routing import Node, Router
from quorate.client.wire.commands import get_command
from quorate.dynamo.gossip.gossip import GossipSyn
from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.gossip.peers import PROBATION_MS
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.interface.membership import Join
from quorate.metadata.paxos.protocol import Prepare
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import messages_of
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.scenarios.collecting import lose_hints

pytestmark = [pytest.mark.extended, pytest.mark.cheap_cases]

FAR_MS = 50
"""The one-way latency of a long link."""


class Hosts(MembershipCluster):
    """Hosts with workers, whose links can get longer. As on real connections, messages then arrive with an age."""

    def __init__(self, hosts=3, workers=1, anti_entropy=True, **more):
        self.workers, self.moved = workers, set()
        names = [f"h{host + 1}.{worker + 1}" for host in range(hosts) for worker in range(workers)]
        super().__init__(
            len(names), names=names if workers > 1 else (), partitions=128, anti_entropy=anti_entropy, **more
        )
        self.world.run(3_000)
        self.talking.update(self.nodes)
        self.servers = {number: server_of(self, number) for number in self.nodes}
        for number, node in self.nodes.items():
            node.on_message = partial(self._deliver_with_age, node.on_message, number)

    def _deliver_with_age(self, on_message, target, sender, message, age_ms):
        on_message(sender, message, age_ms + self.one_way_ms(sender, target) - 1)

    def host_of(self, node):
        return (node - 1) // self.workers + 1

    def one_way_ms(self, sender, target):
        hosts = {self.host_of(sender), self.host_of(target)}
        return self.link_ms.get((sender, target), FAR_MS if len(hosts) > 1 and hosts & self.moved else 1)

    def move_away(self, host):
        """Return a node of another host, after ten seconds of light work."""
        self.moved.add(host)
        far, near = [
            next(one for one in self.nodes if (self.host_of(one) == host) is is_far) for is_far in (True, False)
        ]
        for _ in range(10):
            self.client(far).send("GET b:absent")
            self.world.run(1_000)
        return near

    def client(self, node):
        return ClusterClient(self, self.servers[node])

    def timed(self, node, line):
        """Return a command's reply, and the round trips on long links that it took."""
        began_ms = self.world.now_ms
        reply = self.client(node).call(*line.split())
        assert not isinstance(reply, Exception), reply
        return reply, (self.world.now_ms - began_ms) // (2 * FAR_MS)

    def counted_keys(self, node):
        began_ms, sizes = self.world.now_ms, []
        self.nodes[node].admin.cluster_sizes(sizes.append)
        self.run_until(lambda: sizes, step_ms=1)
        return sizes[0].database(0).keys, (self.world.now_ms - began_ms) // (2 * FAR_MS)


# --- Questions about all keys


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(("hosts", "workers", "far"), [(3, 1, 2), (3, 2, 1), (5, 1, 3)])
def test_listings_and_counts_are_right_and_wait_for_no_far_host(conflicts, hosts, workers, far):
    cluster = Hosts(hosts, workers)
    cluster.timed(1, f"KV.DEFAULTS conflicts={conflicts}")
    near = cluster.move_away(far)
    for count in (1, 2, 3):
        cluster.timed(near, f"SET b:k{count} v")
        keys, trips = cluster.timed(near, "KEYS b:k*")
        assert (len(keys), trips) == (count, 0)
        assert cluster.timed(near, "DBSIZE") == cluster.counted_keys(near) == (count, 0)
    assert [cluster.timed(near, line)[1] for line in ("SCAN 0", "RANDOMKEY", "KV.SIZES")] == [0, 0, 0]


def test_writes_that_one_near_replica_has_missed_are_listed_and_counted():
    cluster = Hosts(anti_entropy=False)
    cluster.move_away(3)
    assert cluster.timed(1, "KEYS b:*") == ([], 0)
    for line, keys in ("MSET b:k v b:other v", [b"b:k", b"b:other"]), ("DEL b:other", [b"b:k"]):
        cluster.isolate(1)
        cluster.timed(2, line)
        lose_hints(cluster, 2)
        cluster.heal()
        cluster.world.run(6_000)
        assert cluster.counted_keys(1)[0] == len(keys)
        assert sorted(cluster.timed(1, "KEYS b:*")[0]) == keys
        cluster.world.run(1_000)  # For the read repair.


def test_a_count_under_load_has_the_writes_that_one_near_replica_has_missed():
    cluster = Hosts(anti_entropy=False)
    cluster.move_away(3)
    cluster.isolate(1)
    cluster.timed(2, "MSET " + " ".join(f"b:k{number} v" for number in range(100)))
    lose_hints(cluster, 2)
    cluster.heal()
    cluster.world.run(6_000)
    for number in range(8):
        cluster.world.at(number, partial(cluster.client(2).send, f"SET b:new{number} v"))
    assert 100 <= cluster.counted_keys(1)[0] <= 108


def test_a_far_host_is_asked_if_it_is_needed():
    cluster = Hosts()
    cluster.timed(1, "KV.FEED ON b")
    cluster.move_away(3)
    cluster.isolate(1)
    cluster.timed(2, "SET b:k v")
    cluster.heal()
    cluster.kill(2)
    cluster.world.run(6_000)
    assert cluster.timed(1, "KEYS b:*")[0] == [b"b:k"]
    assert "b'k'" in str(cluster.timed(1, "KV.CHANGES b")[0])


def test_a_feed_waits_for_no_far_host_and_skips_earlier_changes_after_its_return():
    cluster = Hosts()
    cluster.timed(1, "KV.FEED ON b")
    cluster.timed(1, "SET b:earlier v")
    cluster.move_away(3)
    cursor = cluster.timed(1, "KV.CHANGES b CURSOR now")[0][0].decode()
    cluster.timed(2, "SET b:later v")
    page, trips = cluster.timed(1, f"KV.CHANGES b CURSOR {cursor}")
    assert "b'later'" in str(page) and trips == 0
    cluster.moved.clear()
    cluster.world.run(30_000)
    assert "b'earlier'" not in str(cluster.timed(1, f"KV.CHANGES b CURSOR {page[0].decode()}")[0])


def test_a_far_host_drives_no_plan():
    cluster = Hosts()
    near = cluster.move_away(1)
    cluster.wait_to_join(4)
    cluster.sent.clear()
    cluster.begin(near, Join("n4"))
    cluster.until_steady()
    assert {sender for sender, _, message in cluster.sent if isinstance(message, Prepare)} == {near}


# --- Where clients are sent


def poll_ring(cluster, router, node):
    """Run the ring poll of both Python clients. Returns True if the node has sent its ring."""
    steps, reply, verbs = learn_ring(router, ["127.0.0.1:7401"], []), None, []
    try:
        while True:
            command = steps.send(reply)[1]
            verbs.append(command.verb)
            client = cluster.client(node)
            client.connection.data_received(command.payload(1_000, cluster.world.now_ms))
            cluster.run_until(client.has_reply, step_ms=1)
            (reply,) = client.replies()
    except StopIteration:
        return len(verbs) > 1


def chosen_nodes(cluster, router):
    """Return the nodes to which a client would send gets, once it has forgotten their latencies."""
    for second in range(20):
        router.decay_latencies(cluster.world.now_ms + 1_000 * second)
    commands = [get_command(b"b", f"k{number}", None) for number in range(50)]
    return {router.choose(b"b", command).port - 7400 for command in commands}


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_the_python_clients_avoid_a_far_host_until_it_has_returned(conflicts):
    cluster, router = Hosts(), Router(Node)
    cluster.timed(1, f"KV.BUCKET b conflicts={conflicts}")
    poll_ring(cluster, router, 1)
    far = min(usual := chosen_nodes(cluster, router))
    near = cluster.move_away(far)
    assert [poll_ring(cluster, router, near) for _ in range(2)] == [True, False]
    assert far not in chosen_nodes(cluster, router)
    assert cluster.timed(near, f"KV.RING {router.ring.version}")[0] is None
    cluster.moved.clear()
    cluster.world.run(PROBATION_MS + 30_000)
    assert poll_ring(cluster, router, near) and not router.avoided
    assert conflicts == "siblings" or chosen_nodes(cluster, router) == usual


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_far_host_has_no_slots(conflicts):
    cluster = Hosts()
    cluster.timed(1, f"KV.DEFAULTS conflicts={conflicts}")
    far = cluster.timed(1, "CLUSTER SLOTS")[0][0][2][1] - 7400
    near = cluster.move_away(far)
    assert {master[1] - 7400 for _, _, master in cluster.timed(near, "CLUSTER SLOTS")[0]} == {1, 2, 3} - {far}
    assert str(7400 + far) not in str(cluster.timed(near, "CLUSTER SHARDS")[0])


@pytest.mark.parametrize("as_redis", [False, True])
def test_a_far_sentinel_master_hands_over_and_is_no_replica(as_redis):
    cluster, ask = Hosts(as_redis=as_redis), "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"
    far = int(cluster.timed(1, ask)[0][1]) - 7400
    listener = cluster.client(far % 3 + 1)
    listener.call("SUBSCRIBE", "+switch-master")
    near = cluster.move_away(far)
    assert b"+switch-master" in b"".join(listener.transport.written)
    assert far not in {int(cluster.timed(node, ask)[0][1]) - 7400 for node in cluster.nodes}
    replicas, trips = cluster.timed(near, "SENTINEL REPLICAS mymaster")
    assert len(replicas) == 1 and str(7400 + far) not in str(replicas) and trips == 0


def test_nodes_that_disagree_on_a_far_host_name_one_successor_of_the_sentinel_master():
    cluster, ask = Hosts(), "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"

    def master_at(node):
        return int(cluster.timed(node, ask)[0][1]) - 7400

    recovered = master_at(1)
    master = master_at(cluster.move_away(recovered))
    (restarted,) = cluster.nodes.keys() - {recovered, master}
    cluster.moved.clear()
    cluster.run_until(lambda: not cluster.nodes[recovered].peers.detector.demoted, step_ms=500)
    cluster.kill(restarted)
    cluster.come_back(restarted)
    cluster.servers[restarted] = server_of(cluster, restarted)
    cluster.world.run(3_000)
    assert master_at(restarted) == master
    cluster.kill(master)
    cluster.world.run(2_000)
    assert master_at(recovered) == master_at(restarted)


# --- All hosts move apart


@pytest.mark.parametrize("more", [{}, {"level": LEVEL_0_17}], ids=str)
def test_idle_hosts_notice_that_all_links_have_become_longer(more):
    cluster = Hosts(5, 2, **more)
    cluster.world.run(10_000)
    cluster.moved.update(range(1, 6))
    cluster.world.run(10_000)
    cluster.sent.clear()
    cluster.world.run(2_000)
    assert not cluster.count_sent(Probe)
    assert max(cluster.timed(1, f"SET b:lock{number} v NX")[1] for number in range(20)) <= 4
    assert not cluster.counter("host_demoted")


def test_a_lease_allows_for_long_links_before_any_node_has_measured_them():
    cluster = Hosts()
    cluster.world.run(10_000)
    cluster.follow_key(b"lock")
    cluster.drops = messages_of(GossipSyn)
    cluster.moved.update(cluster.nodes)
    assert cluster.timed(cluster.replicas[1], "SET b:lock v NX")[1] < 10


@pytest.mark.parametrize("line", ["INCR b:n", "MULTI; INCR b:n; EXEC"])
def test_a_forwarded_write_ends_although_each_reply_comes_after_the_next_replica_was_asked(line):
    cluster = Hosts(5)
    cluster.client(1).call("KV.BUCKET", "b", "conflicts=none")
    cluster.follow_key(b"n")
    origin = min(cluster.nodes.keys() - set(cluster.replicas))
    client, asked = cluster.client(origin), []
    assert client.call("INCR", "b:n") == 1
    deliver, held = cluster.nodes[origin].on_message, []

    def hold_replies(sender, message, age_ms):
        if isinstance(message, ForwardReply):
            held.append(partial(deliver, sender, message, age_ms))
        else:
            deliver(sender, message, age_ms)

    def release_at_next_attempt(sender, target, message):
        if sender == origin and isinstance(message, ForwardPut):
            asked.append(target)
            while held:
                cluster.world.at(1, held.pop())
        return False

    cluster.nodes[origin].on_message, cluster.drops = hold_replies, release_at_next_attempt
    assert client.pipeline(*(command.split() for command in line.split("; ")))[-1] in (2, [2])
    assert len(set(asked)) > 1


def test_idle_hosts_notice_that_another_region_has_moved_away():
    cluster = Hosts(6, regions=("eu", "us"))
    cluster.world.run(10_000)
    cluster.link_ms = {(one, other): FAR_MS for one in cluster.nodes for other in cluster.nodes if (one + other) % 2}
    cluster.world.run(15_000)
    for number, node in cluster.nodes.items():
        assert set(node.peers.detector.distant) == {other for other in cluster.nodes if (number + other) % 2}
    assert not cluster.counter("host_demoted")
