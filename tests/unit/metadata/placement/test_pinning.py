"""Databases and other pinned buckets spread over the workers, and move only to improve the balance."""

from math import ceil
from random import Random

import pytest
from msgspec.structs import replace

from quorate.dynamo.ring.buckets import BucketSettings
from quorate.metadata.plans.plan import plan_align, plan_join
from quorate.metadata.plans.succession import abort_plan, plan_with_bucket_table, started
from tests.unit.metadata.placement.shapes import Shape, copies, stored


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


def test_an_upgraded_cluster_keeps_its_databases_in_one_group():
    shape = Shape([2] * 3, as_redis=True).as_upgraded()
    shape.change(plan_align)
    assert len(set(shape.groups_of())) == 1
