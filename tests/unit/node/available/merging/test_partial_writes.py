"""Replicas of a large collection get only the edits, or the whole record if their copy differs."""

from quorate.base.options import NodeOptions
from quorate.dynamo.quorum.messages import Write
from quorate.values.crdt.messages import PartialWrite
from quorate.values.elements.changes import ASSIGN, Change
from quorate.values.elements.elements import HASH
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.element_changes import add_member, assert_equal_copies, change_elements, read_value

MEMBERS = 500


def cluster_with_large_set() -> SmallCluster:
    cluster = SmallCluster(options=NodeOptions(page_fanout=0))
    assert isinstance(
        change_elements(cluster, 1, *[add_member(b"member %04d" % number) for number in range(MEMBERS)]), list
    )
    cluster.world.run(100)
    cluster.sent.clear()
    return cluster


def count_messages(cluster: SmallCluster, kind: type) -> int:
    return sum(type(message) is kind for _, _, message in cluster.sent)


def test_adding_a_member_replicates_only_the_new_member() -> None:
    cluster = cluster_with_large_set()
    for number in range(5):
        assert change_elements(cluster, 1 + number % 3, add_member(b"new %d" % number)) == [2]
        cluster.world.run(100)
    assert (count_messages(cluster, PartialWrite), count_messages(cluster, Write)) == (10, 0)
    assert len(read_value(cluster, 2)) == MEMBERS + 5
    assert_equal_copies(cluster)


def test_a_replica_with_a_different_record_receives_the_whole_record() -> None:
    """The replicas refuse the edits, so the write is acknowledged only after they get the whole record. They reply with
    their other values."""
    cluster = cluster_with_large_set()
    change_elements(cluster, 1, add_member(b"seen"))
    cluster.world.run(100)
    cluster.muted.add(1)  # It wrote last and notices no failure, so it does not read before its next write.
    change_elements(cluster, 2, add_member(b"missed"))
    cluster.muted.clear()
    cluster.sent.clear()
    assert change_elements(cluster, 1, add_member(b"new")) == [2]
    assert cluster.counter("partial_writes_refused") == 2
    assert count_messages(cluster, Write) >= 2
    assert set(read_value(cluster, 3)) >= {b"missed", b"new"}
    assert_equal_copies(cluster)


def test_edits_that_do_not_produce_the_expected_record_are_refused() -> None:
    cluster = cluster_with_large_set()
    change_elements(cluster, 1, Change(ASSIGN, HASH + b"f", b"v"), key=b"other")
    change_elements(cluster, 1, add_member(b"new"))
    found = next(message for _, _, message in cluster.sent if isinstance(message, PartialWrite))
    cluster.world.run(100)
    before = cluster.bodies(b"k")
    stored = cluster.nodes[2].storage.records.read(found.key)
    assert stored is not None
    damaged = PartialWrite(9, 1_000, found.ring_version, found.key, ((5, 6, b"x"),), 0, stored[0], found.digest)
    cluster.nodes[2].on_message(1, damaged, 0.0)
    cluster.world.run(100)
    assert cluster.bodies(b"k") == before
    assert cluster.counter("partial_writes_refused") == 1
