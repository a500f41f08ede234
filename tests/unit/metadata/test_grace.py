"""`grace` is a bucket property that changes online, and no check trusts a tombstone that may be gone."""

from functools import partial

import pytest
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import DEFAULTS, PROPERTIES
from quorate.server.cluster.cluster_file import found_cluster
from quorate.server.configuration import NodeConfiguration
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import member
from tests.support.scenarios.bucket_commands import admin_document, count_stored_records, delete_buckets, write
from tests.support.scenarios.collecting import (
    OPTIONS,
    QUIET_MS,
    collect_tombstones,
    is_gone_everywhere,
    put_and_delete,
    sweep,
)
from tests.support.scenarios.planted_bugs import caught

HOUR_MS = 3_600_000


def set_bucket(cluster, bucket, **changes):
    return cluster.call(partial(cluster.nodes[1].admin.set_bucket, bucket, changes))


def set_grace(cluster, bucket, hours):
    admin_document(set_bucket(cluster, bucket, grace=str(hours * 3_600) if hours else "default"))


@pytest.mark.parametrize("level", [FEATURE_LEVEL_MIN, FEATURE_LEVEL_MAX])
def test_a_property_is_refused_below_the_feature_level_that_it_declares(level, monkeypatch):
    monkeypatch.setitem(PROPERTIES, "grace", replace(PROPERTIES["grace"], level=FEATURE_LEVEL_MAX))
    result = set_bucket(MembershipCluster(1, level=level), b"b", grace="60")
    assert isinstance(result, Failure) == (level < FEATURE_LEVEL_MAX)


def merge_limit_hours(cluster, bucket):
    """The age of the oldest backup that may be merged into `bucket`, or into all buckets."""
    state = admin_document(cluster.call(partial(cluster.nodes[2].admin.restores.begin, bucket, 0)))
    return round(state["grace_ms"] / HOUR_MS)


@pytest.mark.extended
@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_each_bucket_keeps_tombstones_for_its_own_grace(conflicts):
    cluster = MembershipCluster(options=OPTIONS)
    admin_document(set_bucket(cluster, DEFAULTS, conflicts=conflicts))
    set_grace(cluster, b"short", 1)
    set_grace(cluster, b"long", 48)
    for bucket in (b"short", b"usual", b"long"):
        write(cluster, bucket, b"k", b"v")
        write(cluster, bucket, b"k", b"", delete=True)
    for hours, tombstones in ((0.9, 3), (0.2, 2), (22.5, 2), (0.5, 1), (23.5, 1), (0.5, 0)):
        cluster.wait(hours)
        collect_tombstones(cluster)
        assert count_stored_records(cluster) == 3 * tombstones


@pytest.mark.parametrize("bucket", [b"b", DEFAULTS])
def test_lowering_grace_removes_tombstones_whose_timers_were_already_set(bucket):
    cluster = MembershipCluster(options=OPTIONS)
    delete_buckets(cluster, b"b")  # The keys then have a bucket epoch.
    put_and_delete(cluster)
    sweep(cluster)
    cluster.wait(2)
    assert count_stored_records(cluster)
    set_grace(cluster, bucket, 1)
    cluster.run_until(lambda: not count_stored_records(cluster), limit_ms=2 * QUIET_MS, step_ms=500)


@pytest.mark.parametrize("size", [1, 3])
def test_raising_grace_stops_a_removal_that_has_begun(size):
    cluster = MembershipCluster(size, options=OPTIONS)
    set_grace(cluster, b"b", 1)
    cluster.put(1, b"k", b"v")
    cluster.delete(1, b"k", None)
    cluster.wait(2)
    sweep(cluster)
    set_grace(cluster, b"b", 24)
    cluster.world.run(QUIET_MS)
    assert cluster.counter("collections_given_up")
    assert None not in cluster.bodies(b"k")


def retry_after_grace_was_raised():
    cluster = MembershipCluster(options=OPTIONS)
    set_grace(cluster, b"b", 1)
    assert isinstance(cluster.put(1, b"k", b"v", operation=7), PutResult)
    cluster.delete(1, b"k", None)
    cluster.wait(2)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)
    set_grace(cluster, b"b", 24)
    for number in (1, 2, 3):  # Forget the operation's id.
        cluster.kill(number)
    cluster.come_back(1, 2, 3)
    cluster.put(1, b"k", b"v", operation=7, repeated=True, age_ms=2 * HOUR_MS)
    assert cluster.values(1, b"k") == []


@pytest.mark.sources
def test_a_retry_does_not_revive_a_key_after_grace_was_raised():
    retry_after_grace_was_raised()
    with caught("a-raised-grace-is-trusted-at-once"):
        retry_after_grace_was_raised()


def test_a_raised_grace_is_trusted_gradually_and_only_affects_buckets_that_had_the_short_one():
    cluster = MembershipCluster(options=OPTIONS)
    set_grace(cluster, b"own", 24)
    set_grace(cluster, DEFAULTS, 1)
    set_grace(cluster, DEFAULTS, None)
    set_grace(cluster, b"later", 48)
    set_grace(cluster, b"own", None)
    for hours, expected in ((0, [1, 24, 1, 1]), (3, [4, 24, 4, 4]), (26, [24, 24, 30, 24]), (24, [24, 24, 48, 24])):
        cluster.wait(hours)
        admin_document(set_bucket(cluster, b"other", ttl=str(hours)))
        assert [merge_limit_hours(cluster, name) for name in (b"b", b"own", b"later", b"")] == expected
    assert not cluster.nodes[1].view.metadata.grace_marks


@pytest.mark.parametrize("text", ["0", "4", "-1", "1.5", "soon", "", "9" * 30])
def test_an_invalid_grace_is_refused(text):
    refused = set_bucket(MembershipCluster(1), b"b", grace=text)
    assert isinstance(refused, Failure) and "grace must be" in refused.message


@pytest.mark.parametrize(("as_redis", "chosen_s", "grace_s"), [(False, 0, 86_400), (True, 0, 1_200), (True, 60, 60)])
def test_a_new_cluster_has_a_short_grace_only_with_as_redis(as_redis, chosen_s, grace_s):
    file = found_cluster("ab" * 16, [member(1)], NodeConfiguration(as_redis=as_redis, grace_s=chosen_s))
    assert file.grace_s == grace_s
    assert file.first_metadata().buckets.defaults.grace == (grace_s if as_redis else None)
