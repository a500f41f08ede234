"""The ring forgets deleted buckets that stay empty, without losing or reviving any key."""

from functools import partial
from typing import Any

import pytest

from quorate.base.options import NodeOptions
from quorate.dynamo.requests import GetResult, PutResult
from quorate.metadata.messages import StandingAsk
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.scenarios.bucket_commands import (
    admin_document,
    count_stored_records,
    delete_buckets,
    run_load_step,
    write,
)

TABLE_BUCKET = b"dynamodb.orders"


def cluster_of(kept: int = 0, **more: Any) -> MembershipCluster:
    return MembershipCluster(options=NodeOptions(bucket_entries_kept=kept), **more)


def buckets_with_metadata(cluster: MembershipCluster, node: int = 1) -> set[bytes]:
    return set(cluster.nodes[node].view.bucket_epochs.buckets)


def read_values(cluster: MembershipCluster, bucket: bytes, node: int = 2) -> list[bytes]:
    result = cluster.get(node, b"k", bucket=bucket)
    assert isinstance(result, GetResult), result
    return [sibling.value for sibling in result.siblings]


def until_closed(cluster: MembershipCluster) -> None:
    cluster.run_until(lambda: bool(cluster.nodes[2].view.bucket_epochs.closed), "it is closed", step_ms=0.5)


def test_only_old_metadata_entries_of_empty_buckets_are_freed() -> None:
    cluster = cluster_of(kept=1)
    names = [b"a", b"ab", b"in use", b"in", b"z" * 64, b"loaded"]
    for name in [*names, b"bystander"]:
        write(cluster, name, b"k", b"old")
    delete_buckets(cluster, *names)
    write(cluster, b"in use", b"k", b"new")
    admin_document(run_load_step(cluster, "stage", bucket=b"loaded"))
    delete_buckets(cluster, b"latest")
    cluster.run_until(
        lambda: buckets_with_metadata(cluster) == {b"in use", b"loaded", b"latest"}, "they are freed", step_ms=100
    )
    assert [read_values(cluster, name) for name in (b"a", b"in use", b"bystander")] == [[], [b"new"], [b"old"]]
    write(cluster, b"a", b"k", b"again")
    cluster.world.run(3_000)
    assert read_values(cluster, b"a") == [b"again"]


def test_a_slow_conditional_delete_spares_a_bucket_that_was_deleted_freed_and_written_since() -> None:
    cluster = cluster_of()
    replies = []
    cluster.holds = lambda sender, target, message: (sender, target) == (2, 3) and isinstance(message, StandingAsk)
    cluster.nodes[2].admin.delete_buckets([b"a"], replies.append, cluster.nodes[2].admin.bucket_epoch(b"a"))
    delete_buckets(cluster, b"a")
    cluster.run_until(lambda: not buckets_with_metadata(cluster), "it is freed")
    write(cluster, b"a", b"k", b"new")
    assert not replies
    cluster.release_held()
    cluster.run_until(lambda: replies)
    assert read_values(cluster, b"a") == [b"new"]


@pytest.mark.extended
def test_an_entry_goes_after_the_longest_grace_and_later_backups_can_still_be_merged() -> None:
    cluster = MembershipCluster(options=NodeOptions(grace_ms=8_000, collect_quiet_ms=1_000))
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"long", {"grace": "16"})))
    delete_buckets(cluster, b"first", b"in use")
    deleted_version = cluster.nodes[1].view.version
    write(cluster, b"in use", b"k", b"new")
    cluster.world.run(15_000)
    delete_buckets(cluster, b"second")
    assert buckets_with_metadata(cluster) == {b"first", b"in use", b"second"}
    cluster.run_until(lambda: buckets_with_metadata(cluster) == {b"in use", b"second"}, limit_ms=8_000, step_ms=100)
    state = admin_document(cluster.call(partial(cluster.nodes[1].admin.restores.begin, b"", 0)))
    assert state["freed"] == deleted_version
    cluster.run_until(lambda: buckets_with_metadata(cluster) == {b"in use"}, limit_ms=20_000, step_ms=100)
    assert read_values(cluster, b"in use") == [b"new"]


@pytest.mark.sample(1)
@pytest.mark.parametrize("defaults", [{"w": "2"}, {"r": "1", "w": "1"}])
def test_deleting_a_table_also_frees_its_bucket_properties(defaults: dict[str, str]) -> None:
    cluster = cluster_of()
    for bucket, changes in ((b"", defaults), (TABLE_BUCKET, {"conflicts": "none"}), (b"locks", {"conflicts": "none"})):
        admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, bucket, changes)))
        cluster.until_steady()
    write(cluster, TABLE_BUCKET, b"k", b"old")
    delete_buckets(cluster, TABLE_BUCKET, b"locks")
    cluster.run_until(lambda: not buckets_with_metadata(cluster), "they are freed", step_ms=100)
    assert list(cluster.nodes[1].buckets()) == [b"locks"] and not count_stored_records(cluster)


@pytest.mark.sample(2)
@pytest.mark.parametrize("delay_ms", [0, 2, 4, 6, 8])
def test_a_write_survives_while_its_buckets_metadata_is_being_freed(delay_ms: int) -> None:
    cluster = cluster_of()
    delete_buckets(cluster, b"b")
    until_closed(cluster)
    cluster.world.run(delay_ms)
    assert isinstance(write(cluster, b"b", b"k", b"v", 2), PutResult)
    cluster.world.run(100)
    assert read_values(cluster, b"b", 3) == [b"v"]


def test_a_bucket_accepts_writes_again_if_the_member_that_was_freeing_its_metadata_dies() -> None:
    cluster = cluster_of()
    delete_buckets(cluster, b"b")
    until_closed(cluster)
    cluster.kill(1)
    assert isinstance(write(cluster, b"b", b"k", b"v", 2), PutResult)
    assert buckets_with_metadata(cluster, 2) == {b"b"}


def test_no_bucket_metadata_is_freed_while_a_member_is_away() -> None:
    cluster = cluster_of()
    cluster.kill(3)
    delete_buckets(cluster, b"b")
    cluster.world.run(5_000)
    assert buckets_with_metadata(cluster) == {b"b"}


def test_no_key_returns_from_a_disk_snapshot_taken_before_the_bucket_delete() -> None:
    cluster = cluster_of()
    for bucket in (b"b", b"other"):
        write(cluster, bucket, b"k", b"old", w=3)
    snapshot = dict(cluster.engines[3].data)
    delete_buckets(cluster, b"b")
    cluster.run_until(lambda: not buckets_with_metadata(cluster), "it is freed", step_ms=100)
    cluster.kill(3)
    cluster.set_back(3, snapshot, machine_restarts=False)
    cluster.come_back(3)
    bootstrap = cluster.nodes[3].bootstrap
    cluster.run_until(lambda: cluster.steady() and not bootstrap.partitions, "it has caught up", step_ms=100)
    assert (read_values(cluster, b"b", 3), read_values(cluster, b"other", 3), count_stored_records(cluster)) == (
        [],
        [b"old"],
        3,
    )
