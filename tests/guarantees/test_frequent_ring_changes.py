"""Background work finishes while a test suite flushes a database or creates a table several times a second."""

from functools import partial
from itertools import count

import pytest

from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.membership import Join
from quorate.metadata import ring_changes
from tests.support.clusters.membership_cluster import MembershipCluster, joining
from tests.support.clusters.small_cluster import messages_to, no_messages
from tests.support.scenarios.bucket_commands import admin_document, count_stored_records
from tests.support.scenarios.collecting import (
    GRACE_HOURS,
    OPTIONS,
    QUIET_MS,
    collect_tombstones,
    is_gone_everywhere,
    lose_hints,
    put_and_delete,
    sweep,
)

pytestmark = [pytest.mark.extended, pytest.mark.cheap_cases]

KEYS = [b"k%d" % number for number in range(20)]
CONSENSUS = BucketProperties(conflicts="none", strict=True)


def flush(cluster, number, bucket=b"other"):
    cluster.nodes[1].admin.flush_buckets([bucket], lambda reply: None)


def create_table(cluster, number):
    cluster.nodes[1].admin.set_bucket(b"dynamodb.t%d" % number, {"conflicts": "none"}, lambda reply: None)


def create_table_with_stream(cluster, number):
    changes = {"conflicts": "none", "placement": "together"}
    cluster.nodes[1].admin.set_bucket(b"dynamodb.t%d" % number, changes, lambda reply: None)


def keep_changing(cluster, change, interval_ms=400):
    numbers = count()

    def again():
        change(cluster, next(numbers))
        cluster.nodes[1].ports.scheduler.call_later(interval_ms, again)

    version = cluster.nodes[1].view.version
    again()
    cluster.run_until(lambda: cluster.nodes[1].view.version > version + 1, "the ring keeps changing")


def set_bucket(cluster, bucket, **changes):
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, bucket, changes)))


@pytest.mark.parametrize("change", [flush, create_table])
@pytest.mark.parametrize("defaults", [None, CONSENSUS], ids=["siblings", "none"])
def test_a_node_that_lost_its_disk_is_refilled(change, defaults):
    cluster = MembershipCluster(anti_entropy=True, defaults=defaults)
    for key in KEYS:
        cluster.put(1, key, b"v")
    keep_changing(cluster, change)
    cluster.wipe(3)
    cluster.come_back(3)
    cluster.run_until(lambda: len(cluster.held(3)) == len(KEYS), limit_ms=15_000, step_ms=200)
    cluster.run_until(lambda: not cluster.nodes[3].bootstrap.partitions, limit_ms=15_000)


@pytest.mark.parametrize("change", [flush, create_table])
def test_a_replica_that_missed_writes_is_repaired(change):
    cluster = MembershipCluster(anti_entropy=True)
    cluster.kill(3)
    for key in KEYS:
        cluster.put(1, key, b"v")
    cluster.world.run(2_000)
    lose_hints(cluster, 1)
    cluster.come_back(3)
    keep_changing(cluster, change)
    assert not cluster.held(3)
    cluster.run_until(lambda: len(cluster.held(3)) == len(KEYS), limit_ms=15_000, step_ms=200)


@pytest.mark.parametrize("loses_disk", [False, True])
def test_repair_and_the_plans_that_place_new_tables_both_progress(loses_disk):
    cluster = MembershipCluster(4, anti_entropy=True)
    cluster.holds = messages_to([3], Write)
    for key in KEYS:
        cluster.put(1, key, b"v")
    cluster.world.run(10)
    cluster.held_back.clear()
    (cluster.wipe if loses_disk else cluster.kill)(3)
    cluster.holds = no_messages
    cluster.world.run(2_000)
    for number in (1, 2, 4):
        lose_hints(cluster, number)
    cluster.come_back(3)
    assert count_stored_records(cluster) < 3 * len(KEYS)
    keep_changing(cluster, create_table_with_stream)
    cluster.run_until(lambda: count_stored_records(cluster) == 3 * len(KEYS), limit_ms=15_000, step_ms=200)
    cluster.run_until(lambda: not cluster.nodes[3].bootstrap.partitions, limit_ms=15_000)
    cluster.run_until(lambda: len(cluster.nodes[1].view.named()) > 2, limit_ms=2_000)


def test_a_flush_holds_up_only_the_hints_in_flight():
    cluster = MembershipCluster()
    cluster.kill(3)
    for number in range(600):
        cluster.put(1, b"k%d" % number, b"v")
    cluster.holds = messages_to([3], Write)
    cluster.come_back(3)
    cluster.run_until(lambda: cluster.held_back)
    flush(cluster, 0)
    cluster.world.run(100)
    refused = len(cluster.held_back)
    cluster.holds = no_messages
    cluster.release_held()
    cluster.run_until(lambda: not cluster.nodes[1].upkeep.handoff.is_delivering_to(3), step_ms=1)
    assert len(cluster.held(3)) >= 600 - refused > 0
    cluster.run_until(lambda: len(cluster.held(3)) == 600, step_ms=500)


@pytest.mark.parametrize("change", [flush, create_table])
def test_tombstones_are_removed(change):
    cluster = MembershipCluster(options=OPTIONS)
    put_and_delete(cluster)
    cluster.wait(GRACE_HOURS + 1)
    keep_changing(cluster, change)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)


@pytest.mark.parametrize("remembered", [1, ring_changes.CHANGED_BUCKETS_MAX])
@pytest.mark.parametrize("changes", [{"conflicts": "lww"}, {"w": "3"}], ids=str)
def test_a_change_of_its_own_bucket_voids_the_proof_for_a_tombstone(changes, remembered, monkeypatch):
    monkeypatch.setattr(ring_changes, "CHANGED_BUCKETS_MAX", remembered)
    cluster = MembershipCluster(options=OPTIONS)
    put_and_delete(cluster)
    cluster.wait(GRACE_HOURS + 1)
    sweep(cluster)
    set_bucket(cluster, b"b", **changes)
    set_bucket(cluster, b"other", conflicts="none")
    cluster.world.run(QUIET_MS)
    assert cluster.counter("collections_given_up")
    assert None not in cluster.bodies(b"k")


def test_flushed_keys_are_removed_between_flushes():
    cluster = MembershipCluster(defaults=CONSENSUS)
    for key in KEYS:
        cluster.put(1, key, b"v")
    keep_changing(cluster, partial(flush, bucket=b"b"))
    assert count_stored_records(cluster)
    cluster.run_until(lambda: not count_stored_records(cluster), limit_ms=5_000, step_ms=200)


def test_a_node_joins_and_former_replicas_remove_their_copies():
    cluster = joining()
    records = count_stored_records(cluster)
    plan = cluster.plan(1, Join("n4"))
    keep_changing(cluster, flush)
    admin_document(cluster.commit(1, Join("n4"), plan["id"]))
    cluster.until_steady(20_000)
    assert cluster.held(4)
    cluster.run_until(lambda: count_stored_records(cluster) == records, limit_ms=10_000, step_ms=200)
