"""Members with an unsupported old feature level each migrate their own ring, and then continue as one cluster."""

import msgspec
import pytest
from msgspec.structs import replace

from quorate.base.errors import PeerError
from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.ports import Space
from quorate.compat.rings import first_ring, migrated_ring, misread_buckets
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.dynamo.ring.transition import Stage, side_of, staged
from quorate.interface.membership import Leave
from quorate.interface.store import Admin
from quorate.metadata.contents import ClusterMetadata, decode_ring_value, encode_metadata, encode_successor
from quorate.metadata.current_ring import BOOTSTRAPPED_KEY
from quorate.metadata.paxos.protocol import Accepted, Ballot, RingValue
from quorate.metadata.placement.create import create_ring
from quorate.metadata.placement.stages import begin_plan, next_stage
from quorate.storage.documents import add_checksum
from quorate.values.transactions.traces import ANY, Traces
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import member
from tests.unit.compat import format_1
from tests.unit.compat.old_cluster import (
    boot_migrated,
    ledger_of,
    migrate_members,
    ring_at_level,
    stop_at,
    store_ledger,
)


def migrate_and_wait(cluster):
    migrate_members(cluster)
    cluster.world.run(5_000)


def configure_bucket(cluster, bucket, **changes):
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(bucket, changes, reply)), Admin)
    cluster.until_steady()


def common_ring(cluster):
    (ring,) = {ledger_of(cluster, number).ring for number in cluster.running()}
    assert decode_ring_value(ring).level == FEATURE_LEVEL_MIN
    return decode_ring_value(ring)


@pytest.mark.parametrize(
    ("level", "digest"),
    [(1, 2355017131884849932), (2, 8664415355958668814), (8, 2355017131884849932)],
)
def test_the_migrated_ring_is_byte_for_byte_stable_across_releases(level, digest):
    """Members may be migrated by different versions, and identify the ring by this digest."""
    ring = {**format_1.plain_ring(version=4), "last_number": 3}
    buckets = {"copies": 3, "buckets": {b"locks": {"conflicts": "none"}}}
    body = {"ring": ring, "buckets": buckets, "past": [1, 2, 3], **({"raised_level": level} if level > 1 else {})}
    old = RingValue(format_1.CLUSTER_ID, 0, 4, (1, 2, 3), msgspec.msgpack.encode(body))
    with pytest.raises(PeerError, match="feature level"):
        decode_ring_value(old)
    migrated = migrated_ring(old)
    assert migrated.id.digest == digest and migrated_ring(migrated) == migrated


def test_a_ring_at_feature_level_1_is_encoded_without_a_level_field():
    """The ring derived from the cluster file must have the same bytes as the one that the founders stored."""
    first = first_ring(decode_ring_value(MembershipCluster(1, level=FEATURE_LEVEL_MIN, is_upgraded=True).founding), 1)
    assert list(msgspec.msgpack.decode(first.body)) == ["ring", "buckets", "former", "past", "secrets", "users"]


@pytest.mark.parametrize("level", [1, 2, 5])
def test_a_member_with_an_older_ring_learns_the_newer_one_and_sees_no_fork(level):
    cluster = MembershipCluster()
    configure_bucket(cluster, b"b", ttl="5")
    cluster.kill(3)
    configure_bucket(cluster, b"b", ttl="default")
    version = cluster.ring_now().version
    stop_at(cluster, level)
    migrate_and_wait(cluster)
    metadata = common_ring(cluster)
    assert (metadata.ring.version, metadata.buckets.properties(b"b").ttl) == (version + 1, 0)


def test_a_member_that_missed_the_feature_level_raise_rejoins_without_a_ring_fork():
    """The other members' ring refers to this member's old ring by its digest from before the migration."""
    cluster = MembershipCluster(level=FEATURE_LEVEL_MIN)
    configure_bucket(cluster, b"b", ttl="5")
    cluster.kill(3)
    store_ledger(cluster, 3, replace(ledger_of(cluster, 3), ring=ring_at_level(ledger_of(cluster, 3).ring, 2)))
    configure_bucket(cluster, b"b", ttl="default")
    boot_migrated(cluster, 3)
    cluster.world.run(5_000)
    assert common_ring(cluster).buckets.properties(b"b").ttl == 0


def test_a_ring_that_a_majority_had_accepted_before_the_migration_is_decided():
    cluster = MembershipCluster()
    base = ledger_of(cluster, 1).ring
    metadata = decode_ring_value(base)
    buckets = metadata.buckets.changed(b"b", {"ttl": "5"})
    proposed = encode_successor(base, replace(metadata, ring=replace(metadata.ring, version=2), buckets=buckets), 0)
    for number in (2, 3):
        cluster.kill(number)
        vote = Accepted(Ballot(1, 2), proposed)
        store_ledger(cluster, number, replace(ledger_of(cluster, number), promised=vote.ballot, accepted=vote))
    stop_at(cluster, 1)
    migrate_and_wait(cluster)
    configure_bucket(cluster, b"other", ttl="7")
    table = common_ring(cluster).buckets
    assert (table.properties(b"b").ttl, table.properties(b"other").ttl) == (5, 7)


@pytest.mark.extended
@pytest.mark.parametrize("stage", [Stage.READ_OLD, Stage.READ_NEW])
@pytest.mark.parametrize("regions", [("",), ("east", "west")], ids=["one region", "two regions"])
@pytest.mark.parametrize("level", [1, 9])
def test_a_plan_interrupted_by_the_migration_finishes_and_keeps_every_write(regions, stage, level):
    cluster = MembershipCluster(4 * len(regions), regions=regions)
    configure_bucket(cluster, b"locks", conflicts="none")
    written = [(bucket, key) for bucket in (b"b", b"locks") for key in KEYS[:10]]
    for bucket, key in written:
        assert isinstance(cluster.put(1, key, key, bucket=bucket), PutResult)
    cluster.reports_plan_progress = False
    cluster.begin(1, Leave("n3"))
    cluster.until_stage(stage)
    stop_at(cluster, level)
    migrate_members(cluster)
    assert cluster.stage(1) == stage
    values = {name: name[1] for name in written}
    for bucket, key in written[::2]:
        assert isinstance(cluster.put(1, key, b"new", bucket=bucket), PutResult)
        values[bucket, key] = b"new"
    cluster.reports_plan_progress = True
    cluster.run_until(lambda: 3 in cluster.ended, "n3 has left")
    assert common_ring(cluster).ring.transition is None
    for bucket, key in written:
        found = cluster.get(2, key, bucket=bucket)
        assert isinstance(found, GetResult) and [one.value for one in found.siblings] == [values[bucket, key]]


@pytest.mark.parametrize(("level", "stays_filled"), [(1, False), (2, True)])
def test_a_level_1_member_of_a_multi_region_cluster_bootstraps_again_after_the_migration(level, stays_filled):
    cluster = MembershipCluster(2, regions=("east", "west"))
    stop_at(cluster, level)
    cluster.engines[1].data[Space.META, BOOTSTRAPPED_KEY] = add_checksum(msgspec.msgpack.encode((0, 1)))
    boot_migrated(cluster, 1)
    assert ((Space.META, BOOTSTRAPPED_KEY) in cluster.engines[1].data) == stays_filled


@pytest.mark.parametrize(
    ("level", "bucket", "traces"),
    [(1, b"locks", Traces()), (2, b"locks", Traces({b"locks": ANY})), (3, b"locks", Traces()), (2, DEFAULTS, None)],
)
def test_the_migration_records_buckets_that_may_hold_unmarked_transactions(level, bucket, traces):
    """n3 stopped before the bucket could have transactions. It receives the bucket's records later, so it must
    record the bucket too."""
    cluster = MembershipCluster()
    configure_bucket(cluster, bucket, conflicts="none")
    stop_at(cluster, level)
    store_ledger(cluster, 3, replace(ledger_of(cluster, 3), ring=cluster.founding))
    traces = traces or Traces({}, ledger_of(cluster, 1).ring.version + 1)
    migrate_and_wait(cluster)
    assert [node.storage.consensus_records.traced.traces() for node in cluster.nodes.values()] == [traces] * 3

    for number in cluster.nodes:  # Quorate 0.10 proposes rings without the `migration` field.
        cluster.kill(number)
        state = ledger_of(cluster, number)
        store_ledger(
            cluster,
            number,
            replace(state, ring=encode_metadata(replace(decode_ring_value(state.ring), migration=msgspec.UNSET), 0)),
        )
    migrate_and_wait(cluster)
    assert [node.storage.consensus_records.traced.traces() for node in cluster.nodes.values()] == [traces] * 3


@pytest.mark.parametrize(
    ("sizes", "stage", "misread"),
    [
        ({"a": 3, "b": 3}, Stage.READ_NEW, []),
        ({"a": 3, "b": 1, "c": 3}, Stage.READ_OLD, []),
        ({"a": 3, "b": 1, "c": 3}, Stage.READ_NEW, [b"locks"]),
    ],
)
def test_the_migration_flags_a_level_1_plan_only_if_reads_would_move_to_another_region(sizes, stage, misread):
    """The first region leaves. Level 1 then reads from the next region that is large enough, while later levels read
    from the next region of any size."""
    regions = [region for region, size in sizes.items() for _ in range(size)]
    members = [member(number, region) for number, region in enumerate(regions, 1)]
    before, after = (create_ring("ab" * 16, found, 16) for found in (members, members[sizes["a"] :]))
    ring = begin_plan(staged(before), "plan", side_of(after), [])
    metadata = ClusterMetadata(
        next_stage(ring) if stage == Stage.READ_NEW else ring, BucketTable(3).changed(b"locks", {"conflicts": "none"})
    )
    assert misread_buckets(encode_metadata(metadata, 0)) == misread
    assert misread_buckets(encode_metadata(metadata.at_level(2), 0)) == []
