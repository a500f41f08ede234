"""Which bucket properties a restore takes from the backup, and which it leaves as they are in the cluster."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from quorate.base.errors import CallerError
from quorate.base.feature_level import LEVEL_0_16
from quorate.cli.connections import cluster_link
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster as Address
from quorate.cli.recovery.restored_properties import restore_properties, set_after_swap
from quorate.dynamo.ring.buckets import BucketSettings, BucketTable
from quorate.metadata.default_settings import buckets_to_restore
from quorate_testing.sim.base.founding import new_metadata
from tests.unit.cli.scripted_cluster import encode_json_reply
from tests.unit.cli.scripted_node import ScriptedNode
from tests.unit.server.cluster_files import member

TABLE = BucketTable(
    defaults=BucketSettings(strict=True),
    buckets={b"pay": BucketSettings(w=3, conflicts="lww"), b"my carts": BucketSettings(ttl=60, strict=False)},
)


class BucketTableNode(ScriptedNode):
    """A node that shows and changes the properties in `table`."""

    def __init__(self) -> None:
        super().__init__(self.reply_to)
        self.table = BucketTable()

    def reply_to(self, command: list[bytes]) -> bytes:
        if command[0] == b"KV.BUCKETS":
            found = self.table.all_properties()
            return encode_json_reply({name.decode(): msgspec.to_builtins(found[name]) for name in found if name})
        bucket, changes = (b"", command[1:]) if command[0] == b"KV.DEFAULTS" else (command[1], command[2:])
        texts = dict(change.decode().split("=") for change in changes)
        self.table = self.table.changed(bucket, texts)
        return encode_json_reply(msgspec.to_builtins(self.table.properties(bucket)))


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[BucketTableNode]:
    monkeypatch.setattr(cluster_link, "POLL_INTERVAL_S", 0.0)
    made = BucketTableNode()
    yield made
    made.close()


def restore(cluster: BucketTableNode, empty: bool, *names: bytes) -> None:
    source, target = names or (b"", b"")
    with ClusterLink(cluster.address, None) as link:
        restore_properties(TABLE, source, target, empty, link)


def settings(cluster: BucketTableNode) -> Any:
    return cluster.table.defaults, cluster.table.buckets


def test_a_restore_into_an_empty_cluster_sets_all_bucket_properties(
    cluster: BucketTableNode, capfd: pytest.CaptureFixture[str]
) -> None:
    restore(cluster, True)
    assert settings(cluster) == (TABLE.defaults, TABLE.buckets)
    restore(cluster, False)
    assert capfd.readouterr() == ("", ""), "an interrupted restore is continued without a word about them"


def test_a_restore_into_a_cluster_with_data_keeps_its_bucket_properties(
    cluster: BucketTableNode, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.table = BucketTable(buckets={b"my carts": BucketSettings(ttl=9)})
    restore(cluster, False)
    pay = TABLE.buckets[b"pay"]
    assert settings(cluster) == (BucketSettings(), {b"my carts": BucketSettings(ttl=9), b"pay": pay})
    lines = capfd.readouterr().err.splitlines()
    assert len(lines) == 4
    assert lines[0].startswith("the defaults: not changed.")
    assert lines[0].endswith("quorate bucket set --defaults strict=true")
    assert lines[1:3] == [f"bucket pay: {text} was set, as in the backup" for text in ("conflicts=lww", "w=3")]
    assert lines[3].endswith("quorate bucket set 'my carts' ttl=60")


def test_a_merging_restore_sets_grace_only_on_empty_buckets(cluster: BucketTableNode) -> None:
    own = BucketSettings(grace=60)
    table = BucketTable(defaults=BucketSettings(grace=1_200), buckets={b"used": own, b"own": own})
    with ClusterLink(cluster.address, None) as link:
        restore_properties(table, b"", b"", False, link, [b"own", b"inherits"], lambda bucket: bucket == b"used")
    assert cluster.table == BucketTable(buckets={b"own": own, b"inherits": table.defaults})


def test_a_merging_restore_drops_no_siblings_and_adds_no_ttls(
    cluster: BucketTableNode, capfd: pytest.CaptureFixture[str]
) -> None:
    table = BucketTable(buckets={**TABLE.buckets, b"safe": BucketSettings(w=3), b"new": BucketSettings(ttl=5)})
    with ClusterLink(cluster.address, None) as link:
        restore_properties(table, b"", b"", False, link, keeps_keys=lambda bucket: bucket != b"new")
    assert set(cluster.table.buckets) == {b"safe", b"new"}
    assert "quorate bucket set pay w=3 conflicts=lww" in capfd.readouterr().err


@pytest.mark.parametrize("present", ["siblings", "none"])
def test_a_replacing_restore_cannot_change_the_conflicts_setting_of_retained_keys(
    cluster: BucketTableNode, present: str
) -> None:
    cluster.table = before = BucketTable(defaults=BucketSettings(conflicts=present))
    table = BucketTable(buckets={b"first": BucketSettings(durability="fsync"), b"pay": BucketSettings(conflicts="lww")})
    with ClusterLink(cluster.address, None) as link:
        with pytest.raises(CallerError, match="quorate bucket set pay conflicts=lww"):
            restore_properties(table, b"", b"", False, link, keeps_keys=lambda bucket: True, replaces=True)
        assert cluster.table == before
        restore_properties(table, b"", b"", False, link, keeps_keys=lambda bucket: bucket != b"pay", replaces=True)
    assert cluster.table.buckets == table.buckets


def test_a_replacing_restore_shortens_ttls_only_after_the_swap(cluster: BucketTableNode) -> None:
    cluster.table = BucketTable(defaults=BucketSettings(conflicts="lww", ttl=60))
    table = BucketTable(buckets={b"short": BucketSettings(ttl=5, conflicts="siblings"), b"long": BucketSettings(ttl=0)})
    with ClusterLink(cluster.address, None) as link:
        later = restore_properties(table, b"", b"", False, link, keeps_keys=lambda bucket: True, replaces=True)
    assert cluster.table.buckets == {b"short": BucketSettings(conflicts="siblings"), b"long": BucketSettings(ttl=0)}
    set_after_swap(later, Address(cluster.address, None))
    assert cluster.table.buckets == table.buckets


def test_a_bucket_restored_under_another_name_gets_its_properties(cluster: BucketTableNode) -> None:
    restore(cluster, False, b"pay", b"before")
    assert settings(cluster) == (BucketSettings(), {b"before": TABLE.buckets[b"pay"]})
    restore(cluster, True, b"my carts", b"before")
    assert settings(cluster) == (BucketSettings(), {b"before": TABLE.buckets[b"pay"]}), "although it is empty"


DEFAULT_SETTINGS = [
    BucketSettings(durability="os"),
    BucketSettings(conflicts="none", durability="fsync"),
    BucketSettings(conflicts="lww", ttl=5, strict=True, durability="fsync"),
]


@pytest.mark.parametrize("before", [*DEFAULT_SETTINGS, BucketSettings(n=2, r=1, durability="os")])
@pytest.mark.parametrize("here", DEFAULT_SETTINGS)
def test_a_restored_bucket_keeps_the_properties_that_it_had_inherited(
    cluster: BucketTableNode, before: BucketSettings, here: BucketSettings
) -> None:
    table = BucketTable(defaults=before)
    with ClusterLink(cluster.address, None) as link:
        for source, empty in ((b"b", True), (b"", True), (b"", False)):
            cluster.table = BucketTable(defaults=here)
            restore_properties(table, source, source, empty, link, [b"b"])
            assert cluster.table.properties(b"b") == table.properties(b"b")


@pytest.mark.parametrize(("source", "empty"), [(b"", True), (b"", False), (b"b", True), (b"b", False)])
@pytest.mark.parametrize("as_redis", [False, True])
def test_an_old_backup_brings_no_unsafe_default_back(
    cluster: BucketTableNode, source: bytes, empty: bool, as_redis: bool
) -> None:
    old = new_metadata("c" * 32, (member(1),), 16, as_redis, LEVEL_0_16)
    old = msgspec.structs.replace(old, buckets=old.buckets.changed(b"cache", {"durability": "os"}))
    cluster.table = new_metadata("d" * 32, (member(1),), 16, as_redis).buckets
    with ClusterLink(cluster.address, None) as link:
        restore_properties(buckets_to_restore(old), source, source, empty, link, [b"b", b"cache"])
    restored = cluster.table.properties(b"b")
    assert restored.durability == "fsync" and not restored.read_lease
    assert source or cluster.table.properties(b"cache").durability == "os"


def test_a_lease_that_the_upgrade_turned_off_is_no_difference_to_report(
    cluster: BucketTableNode, capfd: pytest.CaptureFixture[str]
) -> None:
    with ClusterLink(cluster.address, None) as link:
        restore_properties(BucketTable(defaults=BucketSettings(read_lease=False)), b"", b"", False, link, [b"b"])
    assert cluster.table == BucketTable() and capfd.readouterr() == ("", "")
