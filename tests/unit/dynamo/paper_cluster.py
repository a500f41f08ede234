"""The Dynamo paper's scenario on five nodes that consist of `dynamo/` alone. As a program, it prints the modules that
it used."""

import sys
from itertools import permutations

import msgspec

from quorate.base import node_ports
from quorate.base.keyspace import storage_key
from quorate.base.members import Member
from quorate.base.options import NodeOptions
from quorate.dynamo.coordinator import apply_put
from quorate.dynamo.node import CODEC, DynamoNode
from quorate.dynamo.quorum.batch_messages import PeerReadBatch, PeerWriteBatch
from quorate.dynamo.quorum.jobs import partition_of
from quorate.dynamo.requests import GetRequest, PlainPutRequest, PutResult
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.claim import claim
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.transition import staged
from quorate.dynamo.ring.view import fixed_view
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT
from tests.support.clusters.small_machine import DictEngine, Ports, World

NODE_NUMBERS = range(1, 6)


class Wire:
    """A transport that encodes each message and delivers it after a millisecond, unless one end is down."""

    def __init__(self, cluster, number):
        self.cluster, self.number = cluster, number

    def connected(self, member):
        return not self.cluster.down_nodes & {member, self.number}

    def send(self, member, message):
        if self.connected(member):
            self.cluster.sent_kinds.add(type(message))
            (copy,) = CODEC.decode(msgspec.msgpack.encode([message]))
            self.cluster.world.at(1, lambda: self.cluster.nodes[member].on_message(self.number, copy, 0.0))
        return self.connected(member)

    def heard_ms(self, member):
        return self.cluster.world.now_ms

    def waiting_bytes(self, member):
        return 0

    def arriving_bytes(self, member):
        return 0


class PaperCluster:
    def __init__(self):
        self.world, self.down_nodes, self.nodes = World(), set(), {}
        self.sent_kinds = set()
        members = [
            Member(n, f"{n:032x}", f"n{n}", f"h{n}", "z", 1, f"h{n}:1", f"h{n}:2", f"h{n}:3") for n in NODE_NUMBERS
        ]
        ring = staged(Ring("ab" * 16, 1, members, claim(None, members, 16, 3)))
        for number in NODE_NUMBERS:
            machine = Ports(self.world)
            engine, wire = DictEngine(machine), Wire(self, number)
            ports = node_ports.Ports(number, engine, wire, machine, machine, machine, NodeOptions())
            self.nodes[number] = DynamoNode(ports, fixed_view(number, ring, BucketTable()))
            self.nodes[number].start(lambda: None)
        for one, other in permutations(NODE_NUMBERS, 2):
            self.nodes[one].on_connected(other)
        self.world.run(100)

    def set_down(self, number, is_down):
        self.down_nodes = self.down_nodes | {number} if is_down else self.down_nodes - {number}
        for other in set(NODE_NUMBERS) - self.down_nodes - {number}:
            for one, peer in ((number, other), (other, number)):
                (self.nodes[one].on_disconnected if is_down else self.nodes[one].on_connected)(peer)

    def call(self, method, request):
        results = []
        method(request, results.append)
        self.world.run(50)
        return results[0]

    def put(self, number, key, value, context=EMPTY_CONTEXT):
        assert type(self.call(self.nodes[number].put, PlainPutRequest(b"b", key, value, context=context))) is PutResult

    def get(self, number, key):
        result = self.call(self.nodes[number].get, GetRequest(b"b", key))
        return sorted(sibling.value for sibling in result.siblings), result.context

    def place(self, key):
        """Return the key's replicas, and the other members."""
        bucket = self.nodes[1].parts.view.bucket(b"b")
        replicas = bucket.placements[partition_of(bucket, b"b", key)].write_replicas
        return list(replicas), [number for number in NODE_NUMBERS if number not in replicas]

    def stored(self, number, key):
        parts = self.nodes[number].parts
        record = parts.storage.records.previous(
            storage_key(partition_of(parts.view.bucket(b"b"), b"b", key), b"b", key)
        ).record
        return [] if record is None else sorted(sibling.value for sibling in record.siblings)

    def hints(self):
        return sum(
            count.hints
            for node in self.nodes.values()
            for count in node.parts.storage.hints.backlog_by_replica.values()
        )


def concurrent_puts_become_siblings_that_a_context_replaces(cluster):
    replicas, others = cluster.place(b"cart")
    cluster.put(replicas[0], b"cart", b"milk")
    cluster.put(others[0], b"cart", b"eggs")
    values, context = cluster.get(others[1], b"cart")
    assert values == [b"eggs", b"milk"]
    cluster.put(replicas[2], b"cart", b"eggs, milk", context)
    assert cluster.get(replicas[1], b"cart")[0] == [b"eggs, milk"]


def fallbacks_take_a_put_and_hand_it_off(cluster):
    (first, *away), _ = cluster.place(b"hinted")
    for number in away:
        cluster.set_down(number, True)
    cluster.put(first, b"hinted", b"v")
    assert cluster.hints() == 2
    for number in away:
        assert cluster.stored(number, b"hinted") == []
        cluster.set_down(number, False)
    cluster.world.run(5_000)
    assert cluster.hints() == 0
    assert [cluster.stored(number, b"hinted") for number in away] == [[b"v"], [b"v"]]


def merkle_trees_find_a_record_that_only_one_replica_has(cluster):
    (first, *others), _ = cluster.place(b"lost")
    storage = cluster.nodes[first].parts.storage
    key = storage_key(partition_of(cluster.nodes[first].parts.view.bucket(b"b"), b"b", b"lost"), b"b", b"lost")
    request = PlainPutRequest(b"b", b"lost", b"v")
    made = apply_put(storage.versions, key, storage.records.previous(key), request, 0, False, 0)
    storage.records.merge(key, made.body, False, False, lambda argument, durable: None, None)
    cluster.world.run(10)
    assert [cluster.stored(number, b"lost") for number in others] == [[], []]
    cluster.world.run(300_000)
    assert [cluster.stored(number, b"lost") for number in others] == [[b"v"], [b"v"]]


def simultaneous_requests_travel_in_batches(cluster):
    keys, results = [b"{batch}%d" % number for number in range(8)], []
    node = cluster.nodes[cluster.place(keys[0])[0][0]]
    for key in keys:
        node.put(PlainPutRequest(b"b", key, key), results.append)
    cluster.world.run(50)
    assert [type(result) for result in results] == [PutResult] * 8
    results.clear()
    for key in keys:
        node.get(GetRequest(b"b", key), results.append)
    cluster.world.run(50)
    assert sorted(result.siblings[0].value for result in results) == keys
    assert {PeerReadBatch, PeerWriteBatch} <= cluster.sent_kinds


def gossip_reaches_every_member(cluster):
    assert all(node.gossip.facts_of(other) is not None for node in cluster.nodes.values() for other in NODE_NUMBERS)


if __name__ == "__main__":
    paper = PaperCluster()
    concurrent_puts_become_siblings_that_a_context_replaces(paper)
    fallbacks_take_a_put_and_hand_it_off(paper)
    merkle_trees_find_a_record_that_only_one_replica_has(paper)
    simultaneous_requests_travel_in_batches(paper)
    gossip_reaches_every_member(paper)
    print(*sys.modules)
