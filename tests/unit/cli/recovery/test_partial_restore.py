"""A backup of one region, or a merging restore that skips a bucket, may restore only part of a transaction."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.keyspace import storage_key
from quorate.base.options import NodeOptions
from quorate.cli.recovery import record_loader
from quorate.cli.recovery.restore_checks import (
    PartialTransactionChecks,
    SkippedBuckets,
    check_tombstones_are_kept,
    report_revived_buckets,
)
from quorate.dynamo.versions.record import Record, Sibling, encode_record
from quorate.interface.calls.restores import RestoreTarget
from quorate.server.backups.parts import Backup, Part
from quorate.values.transactions.traces import ANY, WRITTEN
from tests.support.clusters.bootstrap_cluster import set_bucket
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.partial_replies import typed


def check_regional_restore(regions: set[str], traces: dict[bytes, int], copied: bool = False, **state: Any) -> None:
    """Check a restore from a backup of `regions`. The buckets `eu` and `us` are each stored only in the region of that
    name, unless `copied` from eu to us."""
    cluster = MembershipCluster(6, regions=("eu", "us"))
    cluster.world.run(2_000)
    for name in ("eu", "us"):
        set_bucket(cluster, name.encode(), conflicts="none", **({} if copied else {"regions": name}))
        cluster.until_steady()
    metadata = cluster.nodes[1].view.metadata
    members = {one.name: one.number for one in metadata.ring.members if one.region in regions}
    digits = msgspec.msgpack.encode(metadata).hex()
    parts = {
        name: Part("id", "", name, number, "", "", list(members), digits, [], False, 0, [])
        for name, number in members.items()
    }
    backup = Backup("id", Path(), parts, {}, traces=traces)
    PartialTransactionChecks(
        backup, b"", SkippedBuckets(metadata, typed(RestoreTarget, state)), accepted=False
    ).check_backup()


@pytest.mark.slow
@pytest.mark.parametrize("traces", [{b"us": WRITTEN}, {b"eu": ANY}])
@pytest.mark.parametrize("copied", [False, True])
def test_restoring_a_regional_backup_is_refused_if_it_may_lack_writes_of_another_region(
    traces: dict[bytes, int], copied: bool
) -> None:
    check_regional_restore({"eu", "us"}, traces, copied)
    with pytest.raises(CallerError, match="may lack"):
        check_regional_restore({"us" if copied else "eu"}, traces, copied)


@pytest.mark.extended
def test_a_merging_restore_refuses_to_load_only_one_of_two_buckets_that_share_transactions() -> None:
    check_regional_restore({"eu", "us"}, {b"eu": WRITTEN, b"us": ANY}, read_only=[b"us".hex()])
    with pytest.raises(CallerError, match="bucket 'us', which this command does not load"):
        check_regional_restore({"eu", "us"}, {b"eu": ANY, b"us": ANY}, read_only=[b"us".hex()])


def backup_and_state(**more: Any) -> tuple[Backup, RestoreTarget]:
    """Return a backup that was taken at Unix time 0, and its cluster's reply to `KV.RESTORE BEGIN`."""
    cluster = SmallCluster()
    node = cluster.nodes[1]
    part = Part("id", "", "n1", 1, "", "", ["n1"], msgspec.msgpack.encode(node.view.metadata).hex(), [], False, 0, [])
    state = cluster.call(lambda reply: node.admin.restores.begin(b"", 0, reply))
    return Backup("19700101T000000Z", Path(), {"n1": part}, {}, **more), state


def test_a_restore_of_a_bucket_with_transactions_fails_if_clients_overwrite_its_keys() -> None:
    backup, _ = backup_and_state(traces={b"bank": WRITTEN})
    left_out = SkippedBuckets(backup.newest.cluster(), None)
    whole = PartialTransactionChecks(backup, b"copy", left_out, accepted=False)
    assert whole.must_be_whole(b"bank") and not whole.must_be_whole(b"carts")
    whole.check_result(0)
    with pytest.raises(CallerError, match="half-applied in bucket 'copy'"):
        whole.check_result(1)
    assert not PartialTransactionChecks(backup, b"copy", left_out, accepted=True).must_be_whole(b"bank")


def check_table_restore(new_name: bytes, *unselected: bytes) -> None:
    backup, _ = backup_and_state(traces={b"dynamodb.orders": ANY}, unselected_sharing=set(unselected))
    left_out = SkippedBuckets(backup.newest.cluster(), None)
    PartialTransactionChecks(backup, new_name, left_out, accepted=False).check_backup()


def test_a_table_restores_without_its_tokens_and_under_a_new_name_without_other_tables(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Backup, "uncovered", lambda self: ([], []))
    check_table_restore(b"", b"dynamodb")
    assert not capfd.readouterr().err
    for same_name in (b"", b"dynamodb.orders"):
        with pytest.raises(CallerError, match="written bucket 'dynamodb\\.stock',"):
            check_table_restore(same_name, b"dynamodb", b"dynamodb.stock")
    check_table_restore(b"dynamodb.before", b"dynamodb", b"dynamodb.stock")
    assert "dynamodb.stock" in capfd.readouterr().err


def test_a_merging_restore_is_refused_if_the_cluster_may_have_collected_tombstones(
    capfd: pytest.CaptureFixture[str],
) -> None:
    backup, state = backup_and_state()
    grace_s = state.grace_ms / 1000
    check_tombstones_are_kept(backup, [state], True, grace_s - 1, lambda: True)
    assert not capfd.readouterr().err
    freed = replace(state, freed=backup.newest.cluster().ring.version + 1)
    for found, now_s in ((state, grace_s + 1), (freed, 0)):
        with pytest.raises(CallerError, match="--accept-revived-keys"):
            check_tombstones_are_kept(backup, [found], True, now_s, lambda: True)
    check_tombstones_are_kept(backup, [state], False, grace_s + 1, lambda: True)
    check_tombstones_are_kept(backup, [replace(state, cluster_id="another")], True, grace_s + 1, lambda: True)
    assert capfd.readouterr().err.count("may return") == 2


@pytest.mark.extended
def test_merging_an_old_foreign_backup_is_refused_after_tombstone_collection() -> None:
    backup, _ = backup_and_state()
    cluster = SmallCluster(options=NodeOptions(grace_ms=1_000, collect_quiet_ms=1_000))

    def check_merge(has_keys: bool) -> None:
        state = cluster.call(lambda reply: cluster.nodes[1].admin.restores.begin(b"", 0, reply))
        check_tombstones_are_kept(backup, [replace(state, cluster_id="another")], True, 10**6, lambda: has_keys)

    cluster.put(1, b"k", b"v")
    cluster.world.run(60_000)
    check_merge(has_keys=True)
    cluster.delete(1, b"k", cluster.get(1, b"k").context)
    cluster.world.run(120_000)
    check_merge(has_keys=False)
    with pytest.raises(CallerError, match="--accept-revived-keys"):
        check_merge(has_keys=True)


def test_the_short_grace_of_a_cache_limits_the_merge_of_no_other_bucket() -> None:
    cluster = MembershipCluster(1)
    set_bucket(cluster, b"cache", max_size="1GB", when_full="evict")

    def left_out(buckets: set[bytes], target: bytes = b"") -> set[bytes]:
        backup, own = backup_and_state(buckets=buckets)
        state = cluster.call(lambda reply: cluster.nodes[1].admin.restores.begin(target, 0, reply))
        return check_tombstones_are_kept(backup, [replace(state, cluster_id=own.cluster_id)], True, 3_600, lambda: True)

    assert left_out({b"carts", b"cache"}) == {b"cache"}
    assert left_out({b"carts"}) == left_out({b"carts", b"cache"}, b"carts") == set()
    for buckets, target in [({b"cache"}, b""), ({b"carts", b"cache"}, b"cache")]:
        with pytest.raises(CallerError, match="--accept-revived-keys"):
            left_out(buckets, target)


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({}, []),
        ({"live": {"": 0, b"carts".hex(): 7}}, ["carts"]),
        ({"graces_ms": {"": 10**9, b"carts".hex(): 60_000}}, ["carts"]),
        ({"freed": 10**6}, ["carts", "users"]),
    ],
)
def test_the_override_names_each_bucket_that_it_may_revive(changes, named, capfd) -> None:
    backup, state = backup_and_state(buckets={b"carts", b"users"})
    report_revived_buckets(backup, replace(state, **changes), sorted(backup.buckets), 3_600, lambda bucket: True)
    shown = capfd.readouterr().err
    assert [name for name in ("carts", "users") if name in shown] == named


def test_a_record_that_is_too_large_fails_the_restore(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(record_loader, "RESTORE_RECORD_BYTES_MAX", 100)
    backup, _ = backup_and_state()
    records = [
        (storage_key(1, b"b", key), encode_record(Record({1: 1}, [Sibling(1, 1, 1, value)])))
        for key, value in ((b"large", bytes(100)), (b"small", b"v"))
    ]
    loader = record_loader.RecordLoader(backup, SimpleNamespace(), lambda bucket: record_loader.staged_route(bucket, 1))
    assert [count for _, count, _ in loader._batches(records)] == [1]
    assert "b:large" in capfd.readouterr().err
    with pytest.raises(CallerError, match="--incomplete"):
        loader.check_sizes()
