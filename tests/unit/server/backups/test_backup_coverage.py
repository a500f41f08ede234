"""Whether a backup still has every acknowledged write if the parts of some nodes are missing."""

from functools import partial

import msgspec
import pytest

from quorate.base.ports import Space
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import BucketProperties, BucketSettings, BucketTable
from quorate.interface.backups.coverage import replication_of, straddles_conversion, uncovered_partitions
from quorate.server.backups.service import _PartState
from tests.support.clusters.small_cluster import SmallCluster
from tests.unit.server.backups.backup_nodes import BACKUP_IDS, make_metadata

PARTITIONS = 16
STRICT_BUCKETS = BucketTable(defaults=BucketSettings(strict=True))


def find_uncovered(
    table: BucketTable | None, *missing: int, nodes: int = 5, receiving: tuple[int, ...] = (), **unfilled: list[int]
) -> int:
    copies = {number: unfilled.get(f"n{number}", []) for number in range(1, nodes + 1) if number not in missing}
    return uncovered_partitions(replication_of(make_metadata(nodes, table)), copies, receiving)


def test_a_backup_is_incomplete_without_two_possible_fallbacks() -> None:
    """Nodes 1 and 2 are cut off from the others, and acknowledge writes together. Then both are down."""
    cluster = SmallCluster(6)
    for one in (1, 2):
        for other in (3, 4, 5, 6):
            cluster.cut(one, other)
    cluster.world.run(3000)
    keys = [b"k%d" % number for number in range(50)]
    acknowledged = [key for key in keys if isinstance(cluster.put(1, key, b"v"), PutResult)]
    parts = [3, 4, 5, 6]
    stored = [key for number in parts for space, key in cluster.engines[number].data if space == Space.DATA]
    assert acknowledged and not any(key.endswith(one) for key in stored for one in acknowledged)
    known = cluster.nodes[3].view.metadata
    assert uncovered_partitions(replication_of(known), {number: [] for number in parts}) == PARTITIONS


@pytest.mark.parametrize(
    ("n", "w", "may_be_missing"),
    [(1, 1, 0), (2, 1, 0), (2, 2, 0), (3, 2, 1), (3, 3, 1), (5, 3, 1), (5, 4, 2), (5, 5, 2)],
)
def test_backup_coverage_assumes_that_any_node_may_be_a_fallback(n: int, w: int, may_be_missing: int) -> None:
    table = BucketTable(buckets={b"b": BucketSettings(n=n, r=1, w=w)}, defaults=BucketSettings(n=5, r=1, w=5))
    missing = range(1, may_be_missing + 2)
    assert find_uncovered(table, *missing[:-1], nodes=8) == 0
    assert find_uncovered(table, *missing, nodes=8) == PARTITIONS


def test_backup_coverage_counts_only_replicas_if_there_are_no_fallbacks() -> None:
    assert [find_uncovered(STRICT_BUCKETS, missing) for missing in range(1, 6)] == [0] * 5
    assert 0 < find_uncovered(STRICT_BUCKETS, 1, 2) < PARTITIONS, "w=2, and some keys are on both"
    assert find_uncovered(STRICT_BUCKETS, 1, 2, 3, 4) == PARTITIONS
    careless = msgspec.structs.replace(STRICT_BUCKETS, buckets={b"b": BucketSettings(w=1)})
    assert 0 < find_uncovered(careless, 1) < PARTITIONS, "an acknowledged write may be on one node"
    sloppy = msgspec.structs.replace(STRICT_BUCKETS, buckets={b"b": BucketSettings(strict=False)})
    assert find_uncovered(sloppy, 1, 2) == PARTITIONS
    assert find_uncovered(BucketTable(2), 1, nodes=2) == 0, "no other node can be a fallback"
    assert find_uncovered(BucketTable(3), 1, nodes=3) == 0
    assert find_uncovered(BucketTable(3), 1, 2, nodes=3) == PARTITIONS


def test_a_node_that_is_still_being_filled_or_receiving_hints_counts_as_missing_from_a_backup() -> None:
    everything = list(range(PARTITIONS))
    assert find_uncovered(STRICT_BUCKETS, n1=everything) == 0
    assert find_uncovered(STRICT_BUCKETS, 2, n1=everything) == find_uncovered(STRICT_BUCKETS, 1, 2)
    assert find_uncovered(None, n1=[7]) == 0
    assert find_uncovered(None, 2, n1=[7]) == PARTITIONS, "the hints on its lost disk were for any partition"
    assert find_uncovered(None, receiving=(1,)) == 0
    assert find_uncovered(None, 2, receiving=(1,)) == PARTITIONS, "a hint may be delivered between two copies"
    assert find_uncovered(None, 1, receiving=(1,)) == 0
    assert find_uncovered(STRICT_BUCKETS, 2, receiving=(1,)) == 0


def test_a_backup_part_records_that_its_node_was_receiving_hints() -> None:
    cluster = SmallCluster(4)
    cluster.kill(1)
    for number in range(50):
        cluster.put(2, b"k%d" % number, b"v")
    assert cluster.hints()
    cluster.join(1)
    cluster.world.run(2)
    parts = [_PartState("", BACKUP_IDS[0], node, regional=False) for node in cluster.nodes.values()]
    assert [part.receives_hints for part in parts] == [True, False, False, False]
    cluster.world.run(10_000)
    assert not _PartState("", BACKUP_IDS[0], cluster.nodes[1], regional=False).receives_hints


def test_a_regional_backup_covers_all_writes_that_the_region_acknowledged() -> None:
    eu, us = (1, 3, 5), (2, 4, 6)
    cluster = SmallCluster(6, regions=["eu", "us"])
    known = cluster.nodes[1].view.metadata

    def lacking(*numbers: int, regions: tuple[str, ...] = ()) -> int:
        return uncovered_partitions(replication_of(known), dict.fromkeys(numbers, ()), regions=regions)

    assert lacking(*eu, *us) == 0
    assert lacking(*eu, regions=("eu",)) == lacking(*eu[1:], regions=("eu",)) == 0
    assert lacking(*eu[2:], regions=("eu",)) == PARTITIONS
    assert lacking(*eu) == PARTITIONS, "us may have acknowledged something just now"
    of_us = known.buckets.changed(b"carts", {"regions": "us"})
    stored_there = msgspec.structs.replace(known, buckets=of_us)
    assert uncovered_partitions(replication_of(stored_there), dict.fromkeys(eu, ()), regions=("eu",)) == PARTITIONS, (
        "carts is in us"
    )


@pytest.mark.parametrize("bucket", [b"b", b""])
def test_backup_parts_from_before_and_after_a_conversion_cannot_be_combined(bucket: bytes) -> None:
    cluster = SmallCluster(3)
    rings = []
    for changes in ({"conflicts": "lww"}, {"conflicts": "none"}, {"ttl": "9"}, {"conflicts": "siblings"}):
        cluster.call(partial(cluster.nodes[1].admin.set_bucket, bucket, changes))
        rings.append(cluster.nodes[1].view.metadata)
    assert not straddles_conversion(list(map(replication_of, rings[:3])))
    assert straddles_conversion(list(map(replication_of, rings[2:])))


def test_a_backup_is_incomplete_without_the_only_node_of_the_region_that_decides_writes() -> None:
    """That node decides writes alone, whatever the bucket's w. The other regions only have copies."""
    defaults = BucketProperties(conflicts="none", strict=True)
    known = SmallCluster(3, regions=["eu", "us", "us"], defaults=defaults).nodes[1].view.metadata
    assert uncovered_partitions(replication_of(known), dict.fromkeys([1, 2, 3], ())) == 0
    assert uncovered_partitions(replication_of(known), dict.fromkeys([2, 3], ())) == PARTITIONS
