"""Cluster metadata survives encoding unchanged, and invalid metadata is refused with a reason."""

import msgspec
import pytest

from quorate.base.errors import CallerError, PeerError
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.dynamo.ring.buckets import DEFAULTS, BucketSettings, BucketTable
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import Side, StagedRing
from quorate.metadata import contents as module
from quorate.metadata.contents import ClusterMetadata, decode_ring_value, encode_metadata, quorums, read_ring, voters_of
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.placement.stages import next_stage
from quorate.metadata.plans.plan import plan_join, plan_leave, plan_replace, start
from tests.property.transition_model import member
from tests.unit.dynamo.ring.staged_rings import ring_of

ONE_REPLICA = BucketSettings(n=1)
BUCKET_TABLE = BucketTable()
QUORUMS = [Quorum(3, 2, 2)]


def steady_metadata(count: int = 4) -> ClusterMetadata:
    return ClusterMetadata(ring_of(count), BucketTable(buckets={b"a": ONE_REPLICA})).at_level(FEATURE_LEVEL_MAX)


def ring_during_join(count: int = 3) -> StagedRing:
    return start(ring_of(count), plan_join(ring_of(count), [member(count + 1)], QUORUMS))


def with_ring(ring: StagedRing) -> ClusterMetadata:
    return ClusterMetadata(ring, BUCKET_TABLE).at_level(FEATURE_LEVEL_MAX)


@pytest.mark.parametrize(
    "found",
    [steady_metadata(), steady_metadata(1), with_ring(ring_during_join()), with_ring(next_stage(ring_during_join()))],
    ids=["4", "1", "old", "new"],
)
def test_metadata_survives_encoding_unchanged(found: ClusterMetadata) -> None:
    value = encode_metadata(found, forced=2)
    assert decode_ring_value(value) == found
    assert (value.cluster_id, value.position, value.voters) == (
        "c" * 32,
        (2, found.ring.version),
        voters_of(found.ring),
    )
    assert encode_metadata(decode_ring_value(value), 2) == value, "whoever hands it on hands on the same"


def with_changes(value: RingValue, **changes: object) -> RingValue:
    return msgspec.structs.replace(value, **changes)


def test_ring_metadata_that_does_not_match_its_envelope_is_refused() -> None:
    value = encode_metadata(steady_metadata(), 0)
    for wrong in (
        with_changes(value, version=9),
        with_changes(value, voters=(1, 2, 3)),
        with_changes(value, cluster_id="d" * 32),
    ):
        with pytest.raises(PeerError, match="do not match its header"):
            decode_ring_value(wrong)


@pytest.mark.parametrize("body", [b"", b"\xc1", b"\x80", msgspec.msgpack.encode([1, 2]), b"\x91" * 100_000])
def test_a_ring_value_with_an_undecodable_body_is_refused(body: bytes) -> None:
    with pytest.raises(PeerError, match="cannot read"):
        decode_ring_value(with_changes(encode_metadata(steady_metadata(), 0), body=body))


def test_an_unusable_ring_is_refused() -> None:
    good = ring_of(4)
    joint = ring_during_join()
    assert joint.transition is not None
    short = msgspec.structs.replace(joint.transition, after=Side(joint.members, [1]))
    strange = msgspec.structs.replace(joint.transition, after=Side(joint.members, [7] * 16))
    for ring, text in (
        (msgspec.structs.replace(good, owners=[]), "cannot read"),
        (msgspec.structs.replace(good, owners=[1] * 15), "not a power of two"),
        (msgspec.structs.replace(good, owners=[9] * 16), "owners are not members"),
        (msgspec.structs.replace(joint, transition=short), "different partitions"),
        (msgspec.structs.replace(joint, transition=strange), "owners are not members"),
    ):
        with pytest.raises(PeerError, match=text):
            decode_ring_value(encode_metadata(with_ring(ring), 0))


def test_oversized_metadata_is_refused_before_it_is_proposed(monkeypatch: pytest.MonkeyPatch) -> None:
    found = steady_metadata()
    monkeypatch.setattr(module, "BUCKETS_MAX", 0)
    with pytest.raises(CallerError, match="0 buckets can have their own properties"):
        encode_metadata(found, 0)
    monkeypatch.undo()
    monkeypatch.setattr(module, "RING_BYTES_MAX", 100)
    with pytest.raises(CallerError, match="the limit is 100"):
        encode_metadata(found, 0)


def test_the_metadata_of_the_largest_cluster_fits_its_size_limit() -> None:
    """The largest case has 1,024 members and 16,384 partitions before and after a plan, and the maximum number of
    buckets."""
    members = [
        msgspec.structs.replace(member(number), name=f"node-{number}", peer_address=f"10.0.{number >> 8}.1:7600")
        for number in range(1, 1_025)
    ]
    owners = [number % 1_024 + 1 for number in range(16_384)]
    ring = StagedRing("c" * 32, 1, members, owners, last_number=1_024)
    joint = msgspec.structs.replace(ring_during_join(), members=members, owners=owners)
    assert joint.transition is not None
    sides = msgspec.structs.replace(joint.transition, before=Side(members, owners), after=Side(members, owners[::-1]))
    all_set = BucketSettings(3, 2, 2, "siblings", 100_000, "fsync", True)
    table = BucketTable(buckets={b"bucket-%d" % number: all_set for number in range(module.BUCKETS_MAX)})
    largest = ClusterMetadata(msgspec.structs.replace(ring, transition=sides), table, table)
    value = encode_metadata(largest.at_level(FEATURE_LEVEL_MAX), 0)
    assert decode_ring_value(value).buckets == table


def test_the_ring_for_reads_lists_the_replicas_that_serve_reads_at_each_plan_stage() -> None:
    ring = ring_of(3)
    first = ring_during_join()
    second = next_stage(first)
    assert read_ring(ring) is ring
    assert (read_ring(first).members, read_ring(first).owners) == (ring.members, ring.owners)
    assert read_ring(first).version == 2
    assert [one.number for one in read_ring(second).members] == [1, 2, 3, 4]
    assert read_ring(second).owners == second.owners
    for joint in (first, second):
        lists = PreferenceLists(read_ring(joint))
        assert all(lists.of(partition, 3).replicas[0] == joint.owners[partition] for partition in range(16))


def test_voters_are_the_live_members_that_serve_reads() -> None:
    """A joining node that dies cannot block the vote to abort its plan."""
    ring = ring_of(4)
    first = start(ring, plan_replace(ring, [2], [member(5)], QUORUMS))
    assert voters_of(ring) == voters_of(first) == (1, 2, 3, 4)
    assert voters_of(next_stage(first)) == (1, 3, 4, 5)
    assert voters_of(next_stage(next_stage(first))) == (1, 3, 4, 5)
    assert voters_of(start(ring, plan_leave(ring, [2], QUORUMS, stopped=True))) == (1, 3, 4)
    nobody = msgspec.structs.replace(ring_during_join(), members=[member(1)])
    assert nobody.transition is not None
    alone = msgspec.structs.replace(nobody.transition, before=Side([member(1)], [1] * 16), stopped=[1])
    assert voters_of(msgspec.structs.replace(nobody, transition=alone)) == (1,), "a ring always has voters"


def test_each_distinct_quorum_of_the_buckets_is_listed_once() -> None:
    settings = {b"same": BucketSettings(n=3), b"one": ONE_REPLICA, b"ttl": BucketSettings(ttl=9)}
    found = ClusterMetadata(ring_of(3), BucketTable(buckets=settings))
    assert quorums(found) == [Quorum(3, 2, 2), Quorum(1, 1, 1)]
    changing = ClusterMetadata(
        ring_during_join(), BucketTable(buckets={b"a": ONE_REPLICA}), BucketTable(2, buckets=settings)
    )
    assert changing.quorums() == {
        DEFAULTS: Quorum(3, 2, 2, Quorum(2, 2, 2)),
        b"a": Quorum(1, 1, 1, Quorum(2, 2, 2)),
        b"same": Quorum(3, 2, 2),
        b"one": Quorum(3, 2, 2, Quorum(1, 1, 1)),
        b"ttl": Quorum(3, 2, 2, Quorum(2, 2, 2)),
    }


def test_reads_keep_the_old_quorums_during_a_plan_until_they_move_to_the_new_replicas() -> None:
    table, former = BucketTable(buckets={b"a": BucketSettings(n=1, ttl=9)}), BucketTable(2, BucketSettings(r=1))
    old = ClusterMetadata(ring_during_join(), table, former).read_table()
    assert (old.properties(b"a").n, old.properties(b"a").r, old.properties(b"a").ttl) == (2, 1, 9)
    assert ClusterMetadata(next_stage(ring_during_join()), table, former).read_table() == table
