"""Rare interleavings of proposers in `conflicts=none` buckets, scripted by dropping single messages."""

from quorate.base.failure import Failure
from quorate.base.ports import Space
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import Record, Sibling
from quorate.dynamo.versions.version_vectors import covers
from quorate.node.consistent.votes import FORGOTTEN_KEY
from quorate.values.consensus.next_values import ConsensusValue
from quorate.values.consensus.record_types import NO_BALLOT
from quorate.values.consensus.records import CLOCK_ENTRIES_MAX, decode_consensus_record, encode_consensus_record
from quorate.values.requests import PutRequest
from tests.support.clusters.consensus_cluster import consensus_cluster, proposals_to, put, read_values
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.clusters.small_machine import Ports, World


def test_a_write_that_a_power_loss_may_undo_is_never_shown() -> None:
    cluster = consensus_cluster(3, durability="fsync")
    first, second, third = cluster.preference_list(b"k")[0]
    put(cluster, first, b"1")
    cluster.world.run(50)
    disk = dict(cluster.engines[second].data)
    cluster.engines[second].held_syncs = []
    cluster.drops = proposals_to(third)
    cluster.nodes[first].put(PutRequest(b"b", b"k", b"2"), lambda result: None)
    cluster.world.run(20)
    cluster.cut(second, third)
    seen = read_values(cluster, second)
    cluster.kill(second)
    cluster.engines[second].held_syncs = None
    cluster.set_back(second, disk, machine_restarts=True)
    cluster.heal()
    cluster.come_back(second)
    cluster.world.run(30_000)
    cluster.kill(first)
    assert isinstance(seen, Failure) or read_values(cluster, third) == seen, "what was read does not disappear"


def test_a_pruned_version_vector_still_covers_the_replaced_write() -> None:
    """A proposer checks whether its own write was applied, after other writes have built on it."""
    dot, latest = (make_actor(1, 5), 1), make_actor(3, 1_000)
    clock = {dot[0]: dot[1], **{make_actor(3, 100 + number): 1 for number in range(CLOCK_ENTRIES_MAX)}}
    base = Record(clock, [Sibling(*dot, 1, b"1")])
    value = ConsensusValue(lambda record: (latest, 2), Ports(World()), b"k", base, 0)
    result = value.apply(PutRequest(b"b", b"k", b"2"))
    assert isinstance(result, PutResult) and value.record is not None
    stored = decode_consensus_record(encode_consensus_record(value.record, NO_BALLOT))
    assert len(stored.clock) < len(clock) and covers(stored.clock, *dot)
    assert result.context.clock == stored.clock, "the writer can go on with it"


def test_a_damaged_lost_votes_marker_triggers_voter_recovery() -> None:
    cluster = SmallCluster(3, defaults=BucketProperties(conflicts="none", strict=True), anti_entropy=True)
    cluster.world.run(3_000)
    version = cluster.nodes[3].view.version
    for noted, is_believed in ((None, False), (b"damaged", True)):
        cluster.kill(3)
        if noted is not None:
            cluster.engines[3].data[Space.META, FORGOTTEN_KEY] = noted
        cluster.come_back(3)
        cluster.world.run(10_000)
        assert (cluster.nodes[3].view.version > version) == is_believed, "the ring gets another version, and it votes"
