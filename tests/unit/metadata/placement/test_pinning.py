"""Databases and other pinned buckets spread over the workers, and move only to improve the balance."""

from math import ceil
from random import Random

import pytest
from msgspec.structs import replace

from quorate.dynamo.ring.buckets import BucketSettings
from quorate.metadata.plans.plan import plan_align, plan_join
from quorate.metadata.plans.succession import abort_plan, plan_with_bucket_table, started
from tests.unit.metadata.placement.shapes import Shape, copies, stored

pytestmark = pytest.mark.cheap_cases


@pytest.mark.parametrize(("hosts", "workers"), [(4, 1), (3, 2), (3, 4), (3, 8), (3, 16), (5, 8)])
def test_new_clusters_spread_their_databases_and_their_leaders_evenly(hosts, workers):
    shape = Shape([workers] * hosts, as_redis=True)
    assert max(stored(shape.groups_of()).values()) == ceil(3 * 16 / hosts / workers)
    assert max(shape.led(shape.groups_of()).values()) == ceil(16 / hosts / workers)


def test_the_databases_of_three_nodes_need_no_trees_of_their_own():
    assert len(Shape([1] * 3, as_redis=True).metadata.quorums()) == 1


def test_a_fourth_node_takes_its_share_of_the_databases_but_not_database_0():
    shape = Shape([1] * 3, as_redis=True)
    before = shape.groups_of()
    shape.join(1)
    after = shape.groups_of()
    assert copies(before, after) == 12 and set(stored(after).values()) == {12} and after[0] == before[0]


@pytest.mark.extended
@pytest.mark.sample(3)
@pytest.mark.parametrize("seed", range(24))
def test_a_join_moves_databases_only_to_improve_the_balance(seed):
    rng = Random(seed)
    workers = [rng.choice([1, 2, 8, 16, 16]) for _ in range(rng.randint(3, 8))]
    shape = Shape(workers, rng.choice([1, 1, 3]), as_redis=True)
    before = shape.groups_of()
    shape.join(rng.choice([1, 4, 16]), rng.choice([None, None, "h1"]))
    old, new = (sum(count**2 for count in stored(groups).values()) for groups in (before, shape.groups_of()))
    assert new < old or shape.groups_of() == before


def test_a_new_region_moves_no_database_of_the_first():
    shape = Shape([2] * 3, regions=("eu",), as_redis=True)
    before = shape.groups_of(region="eu")
    shape.change(plan_join, [one for _ in range(3) for one in shape.new_workers(2, region="us")])
    assert shape.groups_of(region="eu") == before
    assert set(stored(shape.groups_of(region="us")).values()) == {8}


def test_an_aborted_join_leaves_the_databases_in_place():
    shape = Shape([1] * 3, as_redis=True)
    joiners = shape.new_workers(1)
    plan, table = plan_with_bucket_table(shape.metadata, lambda used: plan_join(shape.ring, joiners, used))
    begun = started(shape.metadata, plan, table)
    assert begun.buckets != begun.read_table() == abort_plan(begun).buckets == shape.metadata.buckets


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_buckets_that_are_kept_together_use_all_aligned_workers(is_upgraded):
    shape = Shape([4] * 3).as_upgraded() if is_upgraded else Shape([4] * 3)
    buckets = {b"b%d" % number: BucketSettings(placement="together") for number in range(100)}
    shape.metadata = replace(shape.metadata, buckets=replace(shape.metadata.buckets, buckets=buckets))
    if is_upgraded:
        shape.change(plan_align)
    held = stored(shape.groups_of(buckets))
    assert len(held) == 12 and max(held.values()) <= 40


@pytest.mark.parametrize("megabytes", [[], [2] * 16])
@pytest.mark.parametrize("workers", [[2] * 3, [1] * 4])
def test_align_spreads_the_databases_of_an_upgraded_cluster_and_their_leaders(workers, megabytes):
    shape = Shape(workers, as_redis=True, partitions=64).as_upgraded().fill(megabytes)
    shape.change(plan_align)
    assert set(stored(shape.groups_of()).values()) == {48 // sum(workers)}
    assert max(shape.led(shape.groups_of()).values()) == ceil(16 / sum(workers))


@pytest.mark.parametrize("workers", [1, 2, 8])
def test_a_new_host_takes_its_share_of_the_bytes(workers):
    shape = Shape([workers] * 3, as_redis=True, partitions=256).fill([2] * 4)
    shape.join(workers)
    assert shape.megabytes_by_host() == [6] * 4


def test_a_small_host_takes_a_small_share():
    shape = Shape([4] * 3, as_redis=True, partitions=256).fill([2] * 4)
    shape.join(1)
    assert shape.megabytes_by_host()[-1] == 2


def test_named_buckets_are_placed_by_size_in_a_cluster_without_workers():
    shape = Shape([1] * 3, partitions=64)
    buckets = dict.fromkeys([b"a", b"b", b"c", b"d"], BucketSettings(placement="together"))
    shape.metadata = replace(shape.metadata, buckets=replace(shape.metadata.buckets, buckets=buckets))
    shape.sizes = dict.fromkeys(buckets, 2_000_000)
    shape.join(1)
    assert shape.megabytes_by_host() == [6] * 4


@pytest.mark.sample(4)
@pytest.mark.parametrize("seed", range(24))
def test_align_evens_out_grown_databases_and_then_moves_nothing(seed):
    rng = Random(seed)
    megabytes = [rng.choice([0, 1, 2, 5]) for _ in range(16)]
    shape = Shape([rng.choice([1, 2])] * rng.randint(4, 6), as_redis=True, partitions=256).fill(megabytes)
    shape.change(plan_align)
    held = shape.megabytes_by_host()
    assert max(held) - min(held) <= max(megabytes)
    assert not any(shape.change(plan_align).copied.values())


def test_a_little_growth_moves_no_database():
    shape = Shape([1] * 5, as_redis=True, partitions=64).fill([2] * 7)
    shape.change(plan_align)
    shape.fill([2 + number / 100 for number in range(7)])
    assert not any(shape.change(plan_align).copied.values())
