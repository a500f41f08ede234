"""Detached copies of the stores (`server.cluster.detaching`) were taken at different times, so their consensus keys may
differ."""

from typing import Any

import msgspec

from quorate.base.ports import Space
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.metadata.current_ring import LEDGER_KEY
from quorate.metadata.paxos.ledger import LedgerState, Memory
from quorate.node.admin.peers.known_incarnations import INCARNATIONS_KEY
from quorate.storage.documents import add_checksum, strip_checksum
from quorate.values.requests import PutRequest
from tests.support.clusters.consensus_cluster import put, read_values
from tests.support.clusters.exchange_cluster import stored_key
from tests.support.clusters.small_cluster import SmallCluster


def detached_store_copy(cluster: SmallCluster, node: int) -> dict[Any, bytes]:
    """Return a copy of the node's store, changed so that it remembers no votes."""
    data = dict(cluster.engines[node].data)
    ledger = strip_checksum(data[Space.META, LEDGER_KEY])
    assert ledger is not None
    ring = msgspec.msgpack.decode(ledger, type=LedgerState).ring
    data[Space.META, LEDGER_KEY] = add_checksum(msgspec.msgpack.encode(LedgerState(ring, Memory.LOST)))
    data.pop((Space.META, INCARNATIONS_KEY), None)
    return data


def put_at(cluster: SmallCluster, node: int, value: bytes) -> Any:
    """Let `node` itself propose the put."""
    request = PutRequest(b"b", b"k", value)
    return cluster.call(lambda reply: cluster.coordinate(node, request, reply, 1_000))


def test_disks_copied_at_different_times_are_repaired_against_each_other_before_they_vote() -> None:
    cluster = SmallCluster(3, defaults=BucketProperties(conflicts="none", strict=True), anti_entropy=True)
    cluster.world.run(3_000)
    first, second, third = cluster.preference_list(b"k")[0]
    put(cluster, first, b"1")
    cluster.world.run(50)
    copies = {node: detached_store_copy(cluster, node) for node in (first, third)}
    for node in (second, third, second):  # Each put needs a greater ballot.
        assert put_at(cluster, node, b"2").done
    cluster.world.run(50)
    copies[second] = detached_store_copy(cluster, second)
    for node, data in copies.items():
        cluster.kill(node)
        cluster.set_back(node, data, machine_restarts=True)
    for node in (first, third):
        cluster.join(node)
    cluster.world.run(8_000)
    cluster.join(second)
    abstentions = [cluster.nodes[node].router.abstention for node in (first, third)]
    for _ in range(60_000):
        if not any(one.covers(stored_key(cluster, b"k")) for one in abstentions):
            break
        cluster.world.run(1)
    assert put(cluster, first, b"3").done
    cluster.world.run(10_000)
    assert read_values(cluster, third) == [b"3"]
