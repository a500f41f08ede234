"""Backups of one region, and merges that leave out a bucket, can have part of a transaction too."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from quorate.cli.recovery.merged_buckets import LeftOut, check_deletes_are_known
from quorate.cli.recovery.partial_restore import PartialRestore
from quorate.core.errors import CallerError
from quorate.core.transaction_traces import ANY, WRITTEN
from quorate.server.backups.parts import Backup, Part
from tests.unit.filling_cluster import set_bucket
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.small_cluster import SmallCluster


def check(regions: set[str], traces: dict[bytes, int], copied: bool = False, **state: Any) -> None:
    """The backup has `regions`. The buckets `eu` and `us` stay in those regions, unless `copied` from eu to us."""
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
    PartialRestore(backup, b"", b"", LeftOut(metadata, state, resumes=False), accepted=False).check_backup()


@pytest.mark.parametrize("traces", [{b"us": WRITTEN}, {b"eu": ANY}])
@pytest.mark.parametrize("copied", [False, True])
def test_a_backup_of_one_region_may_lack_what_another_decides(traces: dict[bytes, int], copied: bool) -> None:
    check({"eu", "us"}, traces, copied)
    with pytest.raises(CallerError, match="may lack"):
        check({"us" if copied else "eu"}, traces, copied)


def test_a_merge_that_leaves_out_a_bucket_loads_none_that_shared_transactions() -> None:
    check({"eu", "us"}, {b"eu": WRITTEN, b"us": ANY}, read_only=[b"us".hex()])
    with pytest.raises(CallerError, match="bucket 'us', which this command does not load"):
        check({"eu", "us"}, {b"eu": ANY, b"us": ANY}, read_only=[b"us".hex()])


def backup_and_state(**more: Any) -> tuple[Backup, dict[str, Any]]:
    """A backup from second 0 of Unix time, and its cluster's reply to `KV.RESTORE BEGIN`."""
    cluster = SmallCluster()
    node = cluster.nodes[1]
    part = Part("id", "", "n1", 1, "", "", ["n1"], msgspec.msgpack.encode(node.view.metadata).hex(), [], False, 0, [])
    state = cluster.call(lambda reply: node.begin_restore(b"", 0, reply)).document
    return Backup("19700101T000000Z", Path(), {"n1": part}, {}, **more), state


def test_keys_that_clients_displace_fail_a_restore_of_transactions() -> None:
    backup, _ = backup_and_state(traces={b"bank": WRITTEN})
    left_out = LeftOut(backup.newest.cluster(), {}, resumes=False)
    whole = PartialRestore(backup, b"bank", b"copy", left_out, accepted=False)
    assert whole.must_be_whole(b"bank") and not whole.must_be_whole(b"carts")
    whole.check_result(0)
    with pytest.raises(CallerError, match="half-applied in bucket 'copy'"):
        whole.check_result(1)
    assert not PartialRestore(backup, b"bank", b"copy", left_out, accepted=True).must_be_whole(b"bank")


def test_a_merge_is_refused_if_the_cluster_may_have_forgotten_deletes(capfd: pytest.CaptureFixture[str]) -> None:
    backup, state = backup_and_state()
    grace_s = state["grace_ms"] / 1000
    check_deletes_are_known(backup, state, True, grace_s - 1)
    assert not capfd.readouterr().err
    freed = {**state, "freed": backup.newest.cluster().ring.version + 1}
    for found, now_s in ((state, grace_s + 1), (freed, 0)):
        with pytest.raises(CallerError, match="--accept-revived-keys"):
            check_deletes_are_known(backup, found, True, now_s)
    check_deletes_are_known(backup, state, False, grace_s + 1)
    check_deletes_are_known(backup, {**state, "cluster_id": "another"}, True, grace_s + 1)
    assert capfd.readouterr().err.count("may return") == 2
