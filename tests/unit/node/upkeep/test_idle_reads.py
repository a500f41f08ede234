"""Background tasks read only the records that are due. Only the weekly scrub reads the whole store."""

from collections import Counter

import pytest
from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.values.pages.page_set import PAGE_KEY_PREFIX
from quorate.values.versions.write_rules import EXPIRED_KEPT_MS
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.collecting import (
    GRACE_HOURS,
    OPTIONS,
    QUIET_MS,
    collect_tombstones,
    is_gone_everywhere,
    put_and_delete,
    sweep,
)

HOUR_MS = 3_600_000


def count_reads(engine) -> Counter:
    """Count the gets, seeks and scanned rows of `engine` from now on, by space."""
    reads, get, get_many, scan = Counter(), engine.get, engine.get_many, engine.scan

    def counted_scan(space, *arguments, **options):
        reads[space] += 1
        for row in scan(space, *arguments, **options):
            reads[space] += 1
            yield row

    engine.get = lambda space, key: reads.update([space]) or get(space, key)
    engine.get_many = lambda space, keys: reads.update([space] * len(keys)) or get_many(space, keys)
    engine.scan = counted_scan
    return reads


def expiry_timer_rows(cluster, number=1):
    return [key for space, key in cluster.engines[number].data if space == Space.META and key.startswith(b"due ")]


def cluster_with_keys(keys):
    cluster = SmallCluster(size=1, options=OPTIONS)
    for number in range(keys):
        cluster.put(1, b"%d" % number, b"v")
    return cluster


def count_idle_reads(keys):
    cluster = SmallCluster(options=NodeOptions(sweep_interval_ms=60_000), anti_entropy=True)
    for number in range(keys):
        cluster.put(1, b"plain%d" % number, b"v")
        cluster.put(1, b"expiring%d" % number, b"v", ttl_ms=HOUR_MS)
        cluster.delete(1, b"deleted%d" % number, cluster.put(1, b"deleted%d" % number, b"v").context)
    cluster.world.run(2 * EXPIRED_KEPT_MS)  # The deduplication entries of these writes are gone by then.
    reads = count_reads(cluster.engines[1])
    cluster.world.run(600_000)
    return reads


@pytest.mark.extended
def test_the_background_reads_of_an_idle_node_do_not_grow_with_the_size_of_its_store():
    small = count_idle_reads(20)
    assert small == count_idle_reads(200)
    assert small[Space.DATA] == 0 < small[Space.META]


def test_a_put_without_a_ttl_writes_no_expiry_timer():
    assert not expiry_timer_rows(cluster_with_keys(3))


def test_an_expiry_timer_survives_a_restart_and_is_removed_with_its_key():
    cluster = cluster_with_keys(0)
    cluster.put(1, b"k", b"v", ttl_ms=50 * HOUR_MS)
    sweep(cluster)
    cluster.kill(1)
    cluster.come_back(1)
    cluster.wait(hours=GRACE_HOURS + 49.9)
    collect_tombstones(cluster)
    assert not is_gone_everywhere(cluster)
    cluster.wait(hours=0.2)
    collect_tombstones(cluster)
    sweep(cluster)
    assert is_gone_everywhere(cluster) and not expiry_timer_rows(cluster)


def test_a_tombstone_that_a_bootstrap_has_copied_is_collected():
    cluster = SmallCluster(options=replace(OPTIONS, anti_entropy_interval_ms=1_000), anti_entropy=True)
    first = put_and_delete(cluster)[0]
    cluster.wipe(first)
    cluster.come_back(first)
    cluster.run_until(lambda: None not in cluster.bodies(b"k"), "the tombstone is copied", 60_000)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)


def test_tombstones_and_ttls_from_an_older_release_are_collected():
    cluster = SmallCluster(options=OPTIONS)
    put_and_delete(cluster)
    cluster.put(1, b"later", b"v", ttl_ms=10 * HOUR_MS)
    cluster.world.run(100)
    for number in cluster.nodes:
        cluster.kill(number)
        for row in [b"scrub", *expiry_timer_rows(cluster, number)]:
            del cluster.engines[number].data[Space.META, row]
    cluster.come_back(1, 2, 3)
    cluster.wait(hours=GRACE_HOURS + 1)
    cluster.world.run(65_000 + QUIET_MS)
    assert is_gone_everywhere(cluster) and not is_gone_everywhere(cluster, b"later")
    cluster.wait(hours=10)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster, b"later")


@pytest.mark.extended
def test_the_scrub_runs_weekly_and_resumes_after_a_restart():
    cluster = cluster_with_keys(1_000)
    cluster.wait(hours=5 * 24)
    cluster.world.run(61_000)
    assert cluster.nodes[1].upkeep.scrub.passes == 0
    cluster.wait(hours=2 * 24)
    progress = cluster.nodes[1].upkeep.scrub.schedule.progress
    cluster.run_until(lambda: progress.records > 600, "the scrub is past its middle", 70_000, step_ms=10)
    cluster.kill(1)
    cluster.come_back(1)
    cluster.world.run(30_000)
    reads = count_reads(cluster.engines[1])
    cluster.world.run(120_000)
    assert cluster.nodes[1].upkeep.scrub.report()["records_of_last_pass"] == 1_000
    assert 0 < reads[Space.DATA] < 500


def test_the_scrub_gets_past_an_unreadable_partition():
    cluster = cluster_with_keys(50)
    scan = cluster.engines[1].scan

    def failing(space, start, *arguments, **options):
        if space == Space.DATA and start.startswith(b"\0\0"):
            raise StorageError("EIO")
        return scan(space, start, *arguments, **options)

    cluster.engines[1].scan = failing
    cluster.wait(hours=7 * 24)
    cluster.world.run(200_000)
    assert 40 <= cluster.nodes[1].upkeep.scrub.report()["records_of_last_pass"] < 50


@pytest.mark.extended
@pytest.mark.parametrize("fields", [3, 1_500])
def test_expired_fields_leave_the_disk_although_no_client_reads_the_hash(fields):
    cluster = RedisCluster("conflicts=none")
    engine = cluster.engines[cluster.second]

    def stored():
        return b"".join(key + value for (space, key), value in engine.data.items() if space == Space.DATA)

    pairs = " ".join(f"f{number} v" for number in range(fields))
    cluster.call(cluster.first, f"HSET b:k token secret {pairs}; HEXPIRE b:k 3600 FIELDS 1 token")
    cluster.world.run(15_000)
    sweep(cluster)
    assert b"secret" in stored() and (PAGE_KEY_PREFIX in stored() or fields == 3)
    before = cluster.bodies(b"k")
    cluster.wait(hours=GRACE_HOURS + 2)
    sweep(cluster)
    assert cluster.bodies(b"k") != before
    cluster.wait(hours=7 * 24)
    cluster.world.run(90_000)
    assert b"secret" not in stored()
    reads = count_reads(engine)
    cluster.world.run(30_000)
    assert reads[Space.DATA] == 0
    assert cluster.call(cluster.first, "HLEN b:k") == fields
