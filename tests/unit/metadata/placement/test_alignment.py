"""Workers are aligned in new clusters, and stay so through every change. Mixed ones are aligned only on request."""

from random import Random

import pytest

from quorate.dynamo.ring.claim import claim
from quorate.dynamo.ring.transition import side_of
from quorate.metadata.placement.create import has_mixed_workers
from quorate.metadata.placement.lanes import hosts_of
from quorate.metadata.plans.plan import plan_align, plan_leave, plan_relocate, plan_replace
from tests.unit.metadata.placement.shapes import Shape, copies, stored


@pytest.mark.parametrize("workers", [[2] * 3, [16] * 3, [8, 4, 6], [16, 1, 5]], ids=str)
def test_three_hosts_have_at_most_one_group_for_each_worker(workers):
    shape = Shape(workers, zones=3, regions=("eu", "us"))
    assert max(len(set(shape.groups(region))) for region in ("eu", "us")) <= sum(workers)


@pytest.mark.parametrize(("hosts", "workers"), [(3, 2), (3, 16), (4, 8), (7, 5)])
def test_a_joining_host_copies_little_more_than_its_share(hosts, workers):
    shape = Shape([workers] * hosts)
    before = shape.groups()
    shape.join(workers)
    assert copies(before, shape.groups()) <= 1.05 * 3 * 1024 / (hosts + 1)


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("workers", "leaving", "factor"),
    [
        ([4] * 4, 4, 1.05),
        ([5] * 7, 5, 1.05),
        ([8, 4, 6, 2], 8, 1.05),
        ([2] * 3, 1, 1.05),
        ([4] * 3, 1, 1.05),
        ([16] * 3, 1, 1.25),
        # With more hosts than replicas, the host's other workers take over the lane, and then pass on their surplus.
        ([4] * 4, 1, 1.65),
        ([8] * 4, 1, 1.8),
        ([5] * 7, 1, 1.7),
    ],
    ids=str,
)
def test_a_departure_copies_a_bounded_multiple_of_what_the_leaving_workers_held(workers, leaving, factor):
    shape = Shape(workers)
    before = shape.groups()
    leavers = shape.workers_of("h0")[-leaving:]
    shape.change(plan_leave, leavers)
    assert copies(before, shape.groups()) <= factor * sum(stored(before)[number] for number in leavers)


@pytest.mark.sample(2)
@pytest.mark.parametrize(("old", "new"), [(1, 4), (2, 3), (4, 8), (8, 9), (3, 16)])
def test_hosts_that_add_workers_in_turn_copy_their_share_and_end_aligned(old, new):
    shape = Shape([old] * 3)
    for host in "h0", "h1", "h2":
        before = shape.groups()
        shape.join(new - old, host)
        assert copies(before, shape.groups()) <= 1024 * (new - old) / new + 4 * new, "a border may shift by a token"
    assert len(set(shape.groups())) <= 5 * new


@pytest.mark.slow
@pytest.mark.parametrize("workers", [4, 16])
def test_hosts_that_halve_their_workers_one_by_one_end_aligned(workers):
    shape = Shape([workers] * 3)
    for host in "h0", "h1", "h2":
        for number in shape.workers_of(host)[workers // 2 :]:
            shape.change(plan_leave, [number])
    assert len(set(shape.groups())) <= 3 * len(shape.ring.members)


def test_a_single_host_grows_into_three_aligned_ones():
    shape = Shape([8])
    shape.join(8)
    shape.join(8)
    assert shape.metadata.buckets.copies == 3 and len(set(shape.groups())) <= 24


def test_replacing_or_renaming_a_host_moves_no_other_tokens():
    shape = Shape([4] * 4)
    assert not shape.change(plan_relocate, shape.workers_of("h2"), "h9", "").moves
    plan = shape.change(plan_replace, shape.workers_of("h1"), shape.new_workers(4))
    assert len(plan.moves) == 256


@pytest.mark.extended
@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", range(20))
def test_any_series_of_changes_keeps_workers_aligned_and_even(seed):
    rng = Random(seed)
    shape = Shape([rng.choice([1, 2, 4, 8]) for _ in range(rng.randint(3, 5))], zones=rng.choice([1, 1, 3]))
    for _ in range(6):
        shape.change_at_random(rng)
        assert not has_mixed_workers(side_of(shape.ring))
        held = stored(shape.groups())
        for host in hosts_of(shape.ring.members):
            loads = [held[worker.number] / worker.weight for worker in host]
            assert max(loads) <= 1.25 * sum(loads) / len(loads)


@pytest.mark.sample(5)
@pytest.mark.parametrize("seed", range(60))
def test_plans_stay_balanced_with_hardly_more_partitions_than_members(seed):
    rng = Random(seed)
    shape = Shape([rng.randint(1, 4) for _ in range(3)], rng.randint(1, 3), as_redis=True, partitions=32)
    for _ in range(4):
        shape.change_at_random(rng)
        weight = sum(member.weight for member in shape.ring.members)
        assert all(
            abs(shape.ring.owners.count(one.number) - 32 * one.weight / weight) < 1 for one in shape.ring.members
        )
    shape.change(plan_align)
    assert not any(shape.change(plan_align).copied.values())


@pytest.mark.sample(1)
@pytest.mark.parametrize("workers", [[2] * 3, [8] * 3, [2, 1, 1], [4, 2, 8, 3]], ids=str)
def test_an_upgraded_cluster_is_aligned_only_by_its_own_plan(workers):
    shape = Shape(workers).as_upgraded()
    before = shape.ring.owners
    shape.join(2)
    assert shape.ring.owners == claim(before, shape.ring.members, 1024, 3) and not shape.metadata.buckets.pins
    shape.change(plan_align)
    assert not has_mixed_workers(side_of(shape.ring))
    assert not shape.change(plan_align).moves
