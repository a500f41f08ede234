"""Which decisions survive when two forked rings are reconciled."""

import pytest
from msgspec.structs import replace

from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.metadata.contents import (
    PAST_DIGESTS_MAX,
    decode_ring_value,
    encode_metadata,
    encode_successor,
    is_known_fork_of,
)
from quorate.metadata.paxos.protocol import RingValue
from quorate.node.admin.forks import settings_only_in_fork
from tests.support.clusters.small_cluster import SmallCluster


def make_bucket_table(*changes: tuple[bytes, dict[str, str]]) -> BucketTable:
    made = BucketTable()
    for bucket, change in changes:
        made = made.changed(bucket, change)
    return made


def test_settings_from_the_losing_ring_of_a_fork_are_applied_again(caplog: pytest.LogCaptureFixture) -> None:
    present = make_bucket_table((b"a", {"ttl": "5"}), (b"b", {"conflicts": "lww"}))
    other = make_bucket_table(
        (b"a", {"ttl": "5", "strict": "true"}), (b"c", {"n": "2"}), (DEFAULTS, {"durability": "fsync"})
    )
    assert settings_only_in_fork(present, other) == {
        DEFAULTS: {"durability": "fsync"},
        b"a": {"strict": "true"},
        b"c": {"n": "2"},
    }
    assert not caplog.records


def test_a_ring_fork_keeps_one_of_two_conflicting_settings_and_logs_both(
    caplog: pytest.LogCaptureFixture,
) -> None:
    assert settings_only_in_fork(make_bucket_table((b"a", {"ttl": "5"})), make_bucket_table((b"a", {"ttl": "9"}))) == {}
    assert "keeping ttl=5 of bucket 'a'; the conflicting ring had ttl=9" in caplog.text


def ring_after_bucket_change(base: RingValue, bucket: bytes) -> RingValue:
    metadata = decode_ring_value(base)
    ring = replace(metadata.ring, version=metadata.ring.version + 1)
    return encode_successor(
        base, replace(metadata, ring=ring, buckets=make_bucket_table((bucket, {"ttl": "5"}))), base.forced
    )


def test_a_ring_lists_the_earlier_rings_that_it_descends_from() -> None:
    first = SmallCluster().founding
    second = ring_after_bucket_change(first, b"a")
    third, other = ring_after_bucket_change(second, b"b"), ring_after_bucket_change(first, b"c")

    def left_out(ring: RingValue, older: RingValue) -> bool:
        return is_known_fork_of(decode_ring_value(ring).past, ring, older)

    assert left_out(third, other)
    assert not any(left_out(third, older) for older in (first, second, third))
    assert not left_out(other, third), "an older ring says nothing of newer ones"
    by_earlier_release = encode_metadata(replace(decode_ring_value(third), past=[]), 0)
    assert not left_out(by_earlier_release, other), "it names none"
    assert not left_out(replace(third, forced=1), other), "who forces a ring gives up what others have decided"


def test_the_length_of_a_rings_ancestor_list_is_limited() -> None:
    ring = SmallCluster().founding
    rings = [ring := ring_after_bucket_change(ring, b"a") for _ in range(PAST_DIGESTS_MAX + 2)]
    assert decode_ring_value(ring).past == [older.id.digest for older in rings[-PAST_DIGESTS_MAX - 1 : -1]]


def test_a_ring_fork_with_different_voters_is_logged_for_the_operator_and_not_merged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Two halves of a cluster were forced, and each would keep deciding separately."""
    cluster = SmallCluster()
    node = cluster.nodes[1]
    node.rings.learn(SmallCluster(2).founding)
    cluster.world.run(5_000)
    assert "Conflicting forced rings at version 1. Run `quorate force` again" in caplog.text
    assert node.ring().version == 1
