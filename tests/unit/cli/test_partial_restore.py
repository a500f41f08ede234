"""Backups of one region, and merges that leave out a bucket, can have part of a transaction too."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from quorate.cli.recovery.merged_buckets import LeftOut
from quorate.cli.recovery.partial_restore import PartialRestore
from quorate.core.errors import CallerError
from quorate.core.transaction_traces import ANY, WRITTEN
from quorate.server.backups.parts import Backup, Part
from tests.unit.filling_cluster import set_bucket
from tests.unit.membership_cluster import MembershipCluster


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
