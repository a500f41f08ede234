"""How metadata changes: a bucket's n, r and w change only through a plan, and more hosts raise the default n."""

import msgspec
import pytest

from quorate.base.errors import CallerError
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import DEFAULTS, BucketSettings, BucketTable
from quorate.dynamo.ring.transition import Stage, staged
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.create import create_ring
from quorate.metadata.plans.plan import plan_join, plan_leave
from quorate.metadata.plans.succession import (
    abort_plan,
    advance_stage,
    check_succession,
    count_hosts,
    metadata_after_force,
    plan_with_bucket_table,
    started,
    with_buckets,
)
from tests.property.transition_model import member

ONE_REPLICA = BucketSettings(n=1)


def make_metadata(size: int, table: BucketTable | None = None) -> ClusterMetadata:
    ring = staged(create_ring("c" * 32, [member(number) for number in range(1, size + 1)], 16))
    return ClusterMetadata(ring, table or BucketTable(min(3, size)))


def metadata_at_join_start(present: ClusterMetadata, newcomer: Member) -> ClusterMetadata:
    """Return the metadata that begins the plan in which `newcomer` joins."""
    return started(
        present, *plan_with_bucket_table(present, lambda quorums: plan_join(present.ring, [newcomer], quorums))
    )


def finish_plan(present: ClusterMetadata) -> ClusterMetadata:
    while present.ring.transition is not None:
        following = advance_stage(present)
        check_succession(present, following)
        present = following
    return present


def test_a_cluster_that_grows_from_one_node_raises_its_replica_count(monkeypatch: pytest.MonkeyPatch) -> None:
    present = make_metadata(1, BucketTable(1, buckets={b"lasting": BucketSettings(ttl=9), b"one": ONE_REPLICA}))
    seen = []
    for number in range(2, 6):
        following = metadata_at_join_start(present, member(number))
        check_succession(present, following)
        present = finish_plan(following)
        found = [present.buckets.properties(bucket) for bucket in (DEFAULTS, b"lasting", b"one")]
        seen.append([(one.n, one.r, one.w) for one in found])
    assert seen == [[(2, 2, 2)] * 2 + [(1, 1, 1)]] + [[(3, 2, 2)] * 2 + [(1, 1, 1)]] * 3


def test_the_workers_of_one_machine_count_as_one_host() -> None:
    workers = [msgspec.structs.replace(member(number), name=f"n1.{number}", host="h1") for number in (1, 2, 3)]
    assert count_hosts(workers) == 1
    assert count_hosts([*workers, member(4)]) == 2
    nodes = [msgspec.structs.replace(member(number), host="h1") for number in (1, 2, 3)]
    assert count_hosts(nodes) == 3, "nodes that share a machine and are started by themselves are kept apart"


def test_the_replica_count_never_drops_automatically() -> None:
    present = make_metadata(4)
    left = started(present, *plan_with_bucket_table(present, lambda used: plan_leave(present.ring, [4], used)))
    assert finish_plan(left).buckets == present.buckets
    three = finish_plan(left)
    with pytest.raises(CallerError, match="n=3 needs 3 nodes, and only 2 would remain"):
        plan_with_bucket_table(three, lambda used: plan_leave(three.ring, [3], used))
    survivors, _ = metadata_after_force(three, [2, 3])
    assert finish_plan(survivors).buckets.properties(DEFAULTS).n == 3


def test_changing_n_r_or_w_needs_a_plan_while_other_properties_apply_immediately() -> None:
    present = make_metadata(3)
    lasting = with_buckets(present, present.buckets.changed(b"a", {"ttl": "9", "conflicts": "lww"}))
    assert lasting.ring.transition is None and lasting.ring.version == 2
    for changes in ({"n": "1"}, {"r": "1"}, {"w": "3"}):
        table = present.buckets.changed(b"a", changes)
        begun = with_buckets(present, table)
        assert begun.ring.transition is not None and begun.ring.transition.stage == Stage.READ_OLD
        check_succession(present, begun)
        assert finish_plan(begun).buckets == table and finish_plan(begun).former is None
        assert abort_plan(begun).buckets == present.buckets
    named = with_buckets(present, present.buckets.changed(b"a", {"n": "3"}))
    assert named.ring.transition is None, "it has that already"


def test_a_property_set_during_a_plan_survives_its_abort() -> None:
    begun = with_buckets(make_metadata(3), BucketTable(buckets={b"a": ONE_REPLICA}))
    lasting = with_buckets(begun, begun.buckets.changed(b"a", {"ttl": "9"}))
    check_succession(begun, lasting)
    assert lasting.buckets.buckets == {b"a": BucketSettings(n=1, ttl=9)}
    assert abort_plan(lasting).buckets.buckets == {b"a": BucketSettings(ttl=9)}
    assert metadata_after_force(lasting, [3])[0].buckets.buckets == {b"a": BucketSettings(ttl=9)}
    assert metadata_after_force(advance_stage(lasting), [3])[0].buckets == lasting.buckets
    with pytest.raises(CallerError, match="cannot be changed while plan"):
        with_buckets(lasting, lasting.buckets.changed(b"other", {"n": "2"}))


def test_quorums_change_only_through_a_plan() -> None:
    steady, table = make_metadata(3), BucketTable(buckets={b"a": ONE_REPLICA})
    begun = with_buckets(steady, table)
    reading_new = advance_stage(begun)
    for before, after in (
        (steady, ClusterMetadata(steady.ring, table)),
        (steady, msgspec.structs.replace(begun, former=table)),
        (begun, msgspec.structs.replace(reading_new, buckets=steady.buckets)),
        (begun, ClusterMetadata(steady.ring, table)),
        (reading_new, ClusterMetadata(steady.ring, steady.buckets)),
    ):
        with pytest.raises(CallerError, match="another plan has started or ended"):
            check_succession(before, after)
