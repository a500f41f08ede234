"""Each long job's figures keep moving, and halfway through, its time left is right within a factor of two."""

from functools import partial
from itertools import groupby

import pytest

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.dynamo.repair.messages import LeafKeysReply
from quorate.interface.calls.restores import NoteRestoreProgress
from quorate.interface.membership import Join
from quorate.node.upkeep.restore.restoring import JOBS_MAX
from quorate.values.indexes.declarations import Index, IndexChange
from tests.support.clusters.bootstrap_cluster import set_bucket
from tests.support.clusters.conversion_cluster import begin_conversion, convert_bucket
from tests.support.clusters.exchange_cluster import numbered_keys, plant_record, record_of, stored_bodies
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.steps import configure_bucket

pytestmark = pytest.mark.extended

EVEN_KEYS = numbered_keys(4_000)
SKEWED_KEYS = numbered_keys(4_000, b"{tag}")
both_layouts = pytest.mark.parametrize("keys", [EVEN_KEYS, SKEWED_KEYS], ids=["even", "skewed"])


def stocked(keys, size, **options):
    """A cluster that holds `keys`, and in which each block of a transfer takes 1.8 s, just under `SLOW_RANGE_MS`."""
    cluster = MembershipCluster(size, anti_entropy=True, **options)
    cluster.world.run(2_000)
    for number in cluster.nodes:
        for key in keys:
            plant_record(cluster, number, key, record_of(b'{"city": "Oslo"}'))
    cluster.world.run(10)
    cluster.postpones = lambda sender, target, message: 1_800 * isinstance(message, LeafKeysReply)
    return cluster


def jobs_of(cluster, number, name):
    node = cluster.nodes.get(number)
    return [job for job in node.ports.tasks.jobs.report() if job.name == name] if node else []


def check_progress(cluster, number, name):
    """Follow a job to its end, and return its report from halfway."""
    seen = []
    for _ in range(6_000):
        cluster.world.run(10)
        jobs = jobs_of(cluster, number, name)
        if seen and not jobs:
            break
        seen += jobs
    assert len(seen) >= 10 and not jobs
    halfway = seen[len(seen) // 2]
    assert 0.5 <= halfway.seconds_left / (len(seen) / 200) <= 2
    assert max(len(list(same)) for _, same in groupby(job.done for job in seen)) < min(1_000, len(seen) / 2)
    return halfway


@both_layouts
def test_a_refill_reports_its_progress(keys):
    cluster = stocked(keys, 3, partitions=64)
    cluster.wipe(3)
    cluster.join(3)
    assert (
        check_progress(cluster, 3, "refill").total == cluster.nodes[1].admin.inspection.report().document["live_bytes"]
    )


def joining(keys, **options):
    cluster = stocked(keys, 3, **options)
    set_bucket(cluster, b"empty", n="2")
    cluster.until_steady()
    cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    return cluster


@both_layouts
def test_a_join_reports_its_progress(keys):
    assert check_progress(joining(keys), 4, "rebalance").unit == "bytes"


def busy_node(keys):
    """One node whose budget for background work stays low."""
    cluster = stocked(keys, 1)
    background = cluster.nodes[1].load.background
    background.rate_per_s = 32.0
    background._window_ends_ms = float("inf")
    return cluster


@both_layouts
def test_an_index_build_reports_its_progress(keys):
    cluster = busy_node(keys)
    cluster.nodes[1].indexes.change(IndexChange(b"b", create=[Index("city", "city", "text")]), lambda _: None)
    assert check_progress(cluster, 1, "index-build").total == len(keys)


@pytest.mark.parametrize("name", ["merkle-trees", "recount"])
def test_a_rebuild_reports_its_progress(name):
    cluster = busy_node(EVEN_KEYS)
    cluster.nodes[1].storage.trees.rebuild_all()
    assert check_progress(cluster, 1, name).total == pytest.approx(len(EVEN_KEYS), rel=0.25)


def with_slow_scans(conflicts, partitions):
    """A cluster whose partitions count as large, and whose bulk work waits for the disk."""
    cluster = stocked(EVEN_KEYS, 2, options=NodeOptions(small_range_records_max=1), partitions=partitions)
    if conflicts != "siblings":
        convert_bucket(cluster, conflicts)
    for node in cluster.nodes.values():
        node.load.transfers.share.rest_ms = lambda now_ms: 100.0
    return cluster


@pytest.mark.parametrize("conflicts", ["lww", "none"])
def test_a_change_of_conflicts_reports_its_progress(conflicts):
    cluster = with_slow_scans("siblings", 64)
    begin_conversion(cluster, 1, conflicts)
    check_progress(cluster, 1, "bucket-conversion")


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_deleted_bucket_is_a_job_until_its_records_are_gone(conflicts):
    cluster = with_slow_scans(conflicts, 16)
    configure_bucket(cluster, undo="0")
    session_of(cluster, 1).call("KV.DROP", "b")
    assert jobs_of(cluster, 1, "deleted-buckets")
    check_progress(cluster, 1, "deleted-buckets")
    assert not stored_bodies(cluster, 1)


def test_restores_are_limited_and_vanish_when_their_commands_fall_silent():
    cluster = MembershipCluster(1)

    def note(backup_id, done, total, reply):
        cluster.nodes[1].admin.call(NoteRestoreProgress(backup_id, done, total or 0), reply)

    for done in range(0, 501, 100):
        cluster.world.run(1_000)
        replies = [cluster.call(partial(note, f"backup{one}", done, 1_000)) for one in range(JOBS_MAX + 1)]
    assert isinstance(replies[-1], Failure)
    assert [round(job.seconds_left) for job in jobs_of(cluster, 1, "restore")] == [5] * JOBS_MAX
    cluster.world.run(5_000)
    assert not jobs_of(cluster, 1, "restore")
