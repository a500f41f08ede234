"""A conversion of a large bucket moves only what differs, and an interruption does not undo its work."""

from functools import partial
from itertools import permutations

import pytest
from msgspec.structs import replace

from quorate.base.options import NodeOptions
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.node.admin.plans import driver
from quorate.node.common.buckets.messages import LeavesAsk, PartitionConverted
from quorate.node.upkeep.buckets import partition_walk
from quorate.node.upkeep.buckets.converted_partitions import ConvertedPartitions
from quorate.node.upkeep.buckets.partition_walk import PartitionWalk
from quorate.replica.tombstones.messages import HoldsAsk
from tests.support.clusters.conversion_cluster import (
    begin_conversion,
    conflicts_at,
    convert_bucket,
    put_value_beside_tombstone,
)
from tests.support.clusters.exchange_cluster import damage_record, plant_record, record_of, sent_messages
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import messages_of

pytestmark = pytest.mark.extended
KEYS = 96


@pytest.fixture
def read_keys(monkeypatch):
    """The keys that the conversions of all nodes read."""
    found = []
    genuine = PartitionWalk.examine_rows

    def examine(walk, comparison, rows):
        found.extend(key for key, _ in rows)
        genuine(walk, comparison, rows)

    monkeypatch.setattr(PartitionWalk, "examine_rows", examine)
    return found


def filled(conflicts="siblings", **more):
    cluster = MembershipCluster(3, options=NodeOptions(small_range_records_max=0), **more)
    cluster.world.run(3_000)
    convert_bucket(cluster, conflicts, DEFAULTS)
    for key in range(KEYS):
        for node in (1, 2, 3):
            plant_record(cluster, node, b"k%d" % key, record_of(b"v"))
    cluster.sent.clear()
    return cluster


def interrupt(cluster, read_keys, node):
    """Begin a conversion, and kill `node` when it is mostly done."""
    begin_conversion(cluster, 1, "lww")
    cluster.run_until(lambda: len(set(read_keys)) > 0.6 * KEYS, step_ms=1)
    assert cluster.nodes[node].view.converting
    cluster.kill(node)
    cluster.world.run(15_000)
    read_keys.clear()


@pytest.mark.parametrize(("before", "after"), list(permutations(["siblings", "lww", "none"], 2)))
def test_equal_replicas_share_the_reading_and_send_no_keys(before, after, read_keys):
    cluster = filled(before)
    convert_bucket(cluster, after)
    assert len(set(read_keys)) == KEYS and len(read_keys) < 1.7 * KEYS
    assert not cluster.count_sent(HoldsAsk | Write)


@pytest.mark.parametrize("bucket", [b"b", DEFAULTS])
def test_only_differing_and_unsettled_records_are_sent(bucket):
    cluster = filled()
    put_value_beside_tombstone(cluster, b"unsettled")
    lone = [b"lone%d" % number for number in range(9)]
    for number, key in enumerate(lone):
        plant_record(cluster, 1 + number % 3, key, record_of(b"v"))
    cluster.sent.clear()
    convert_bucket(cluster, "lww", bucket)
    assert {one.key[4:] for one in sent_messages(cluster, Write)} == {b"unsettled", *lone}
    assert all(all(cluster.bodies(key)) for key in lone)
    assert cluster.values(2, b"unsettled") == [b"new"]


@pytest.mark.parametrize("node", [1, 2])
def test_a_replica_with_a_damaged_record_leaves_its_partition_to_the_others(node):
    cluster = filled()
    put_value_beside_tombstone(cluster, b"unsettled")
    damage_record(cluster, node, b"unsettled")
    cluster.postpones = lambda sender, target, message: 100 * (isinstance(message, LeavesAsk) and sender != node)
    convert_bucket(cluster, "lww")
    assert cluster.values(3, b"unsettled") == [b"new"]


def test_lost_notices_only_repeat_the_reading(read_keys):
    cluster = filled(partitions=4, drops=messages_of(PartitionConverted))
    convert_bucket(cluster, "lww")
    assert len(read_keys) == 3 * KEYS


@pytest.mark.parametrize("node", [1, 3])
def test_a_conversion_continues_after_a_restart(node, read_keys):
    cluster = filled()
    interrupt(cluster, read_keys, node)
    for key in range(KEYS):
        cluster.put(2, b"k%d" % key, b"meanwhile")
    cluster.join(node)
    cluster.until_steady()
    assert conflicts_at(cluster, node) == "lww" and len(set(read_keys)) < 0.7 * KEYS
    assert cluster.values(node, b"k1") == [b"meanwhile"]


def test_a_conversion_that_blocks_writes_is_aborted_and_its_repetition_skips_what_was_read(read_keys):
    cluster = filled("none")
    interrupt(cluster, read_keys, 3)
    assert not cluster.nodes[1].view.converting and conflicts_at(cluster, 1) == "none"
    cluster.join(3)
    cluster.until_steady()
    cluster.world.run(2_000)
    convert_bucket(cluster, "lww")
    assert len(set(read_keys)) < 0.7 * KEYS


def test_a_repeated_conversion_reads_what_has_changed_since_the_abort(read_keys, monkeypatch):
    monkeypatch.setattr(driver, "LONG_CONVERSION_WAIT_MS", 8_000)
    cluster = filled()
    interrupt(cluster, read_keys, 3)
    cluster.join(3)
    cluster.until_steady()
    cluster.world.run(2_000)
    assert conflicts_at(cluster, 3) == "siblings"
    keys = [b"later%d" % number for number in range(8)]
    for key in keys:
        put_value_beside_tombstone(cluster, key)
    convert_bucket(cluster, "lww")
    assert all(cluster.values(2, key) == [b"new"] for key in keys)


@pytest.mark.parametrize("bug", ["nothing needs a rewrite", "all leaves seem equal", "changes go unnoticed"])
def test_the_scenarios_notice_an_unsound_shortcut(bug, read_keys, monkeypatch):
    scenario = partial(test_only_differing_and_unsettled_records_are_sent, b"b")
    if bug == "nothing needs a rewrite":
        monkeypatch.setattr(partition_walk, "_is_always_final", lambda *arguments: True)
    elif bug == "all leaves seem equal":
        genuine = ConvertedPartitions._answer

        def answer(self, member, ask):
            return genuine(self, member, replace(ask, sums=self._storage.trees.forests[3].leaves(ask.partition)))

        monkeypatch.setattr(ConvertedPartitions, "_answer", answer)
    else:
        monkeypatch.setattr(ConvertedPartitions, "fingerprint", lambda self, partition: 1)
        scenario = partial(test_a_repeated_conversion_reads_what_has_changed_since_the_abort, read_keys, monkeypatch)
    with pytest.raises(AssertionError):
        scenario()
