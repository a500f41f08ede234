"""A conflicts=none key has one quorum in every ring, and the quorums of consecutive rings intersect."""

import random
from collections import Counter

import pytest
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable, majority
from quorate.dynamo.ring.schemes import TOGETHER
from quorate.dynamo.ring.transition import Stage, staged
from quorate.metadata.contents import ClusterMetadata, decode_ring_value, encode_metadata, quorums
from quorate.metadata.placement.create import create_ring
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.regions import members_by_region, regions_of
from quorate.metadata.plans import succession
from quorate.metadata.plans.advance import may_advance
from quorate.metadata.plans.plan import Plan, plan_join, plan_leave, plan_rename, plan_replace
from quorate.metadata.plans.region_changes import check_buckets_keep_a_region, check_no_bucket_names_region
from tests.property.transition_model import member
from tests.support.project.sampling import first_of

REGIONS = ["eu", "us", "ap", "af"]
BUCKETS = [DEFAULTS, b"a", b"b"]
PARTITIONS = 16
STEPS = 60

Sides = list[frozenset[int]]
"""The sets of replicas of one partition: two during a plan that moves it. The set that serves reads comes first."""


def newcomers(first: int, region: str, count: int) -> list[Member]:
    return [replace(member(number), region=region) for number in range(first, first + count)]


def random_members(present: ClusterMetadata, rng: random.Random) -> list[int]:
    """Return the numbers of all members of a random region, or of a random subset of them."""
    members = rng.choice(list(members_by_region(present.ring.members).values()))
    return [one.number for one in rng.sample(members, rng.choice([len(members), rng.randint(1, len(members))]))]


def random_plan(present: ClusterMetadata, rng: random.Random) -> Plan:
    ring, used, stopped = present.ring, quorums(present), rng.random() < 0.5
    new = newcomers(ring.last_number + 1, rng.choice(REGIONS), rng.choice([1, 3, 3]))
    kind = rng.choice(["join", "join", "leave", "leave", "replace", "rename"])
    if kind == "join":
        return plan_join(ring, new, used)
    if kind == "rename":
        names = rng.choice(regions_of(ring)), rng.choice(REGIONS)
        for name in names:
            check_no_bucket_names_region(name, present.buckets)
        return plan_rename(ring, *names, used)
    numbers = random_members(present, rng)
    plan = (
        plan_leave(ring, numbers, used, stopped) if kind == "leave" else plan_replace(ring, numbers, new, used, stopped)
    )
    check_buckets_keep_a_region(present, plan.after, present.buckets, stopped)
    return plan


def draw_next_ring(present: ClusterMetadata, rng: random.Random) -> tuple[str, ClusterMetadata]:
    """Return a description of the change, and the next ring. Raises `CallerError` if the change is refused."""
    steady = present.ring.transition is None
    what = rng.choice(["force", "bucket", *(["plan"] * 5 + ["bucket"] if steady else ["advance"] * 7 + ["abort"])])
    if what == "force":
        return what, succession.metadata_after_force(present, random_members(present, rng))[0]
    if what == "bucket":
        known = regions_of(present.ring)
        named = ",".join(rng.sample(known, rng.randint(1, len(known))))
        change = rng.choice([{"regions": named}, {"regions": named}, {"regions": "default"}, {"n": rng.choice("123")}])
        return what, succession.with_buckets(present, present.buckets.changed(rng.choice(BUCKETS), change))
    if what == "plan":
        return what, succession.started(present, random_plan(present, rng), present.buckets)
    return what, succession.advance_stage(present) if what == "advance" else succession.abort_plan(present)


def sides_of(metadata: ClusterMetadata, bucket: bytes) -> list[Sides]:
    """Return the sides of each partition, and check the invariants within one ring."""
    ring, found = metadata.ring, metadata.quorums()
    quorum = found.get(bucket, found[DEFAULTS])
    views = [JointPlacements(ring, region) for region in regions_of(ring)]
    if views[0].connecting:
        quorum = quorum.before
    read = quorum.before if views[0].reads_before else quorum.after
    result = []
    for partition in range(PARTITIONS):
        placed = [view.of(partition, quorum.scheme) for view in views]
        seen = {(frozenset(one.read_replicas), *map(frozenset, one.sides)) for one in placed}
        assert len(seen) == 1, "all regions ask the same replicas"
        assert len({one.all_replicas[0] for one in placed}) == 1, "one member collects tombstones"
        replicas = len(placed[0].read_replicas)
        assert read.r + majority(replicas) > replicas, "a read meets every write"
        assert not read.regions & TOGETHER or read.r <= replicas
        assert not any(set(one.copies) & set(one.write_replicas) for one in placed), "copies do not vote"
        result.append(list(seen.pop()))
    named = metadata.buckets.properties(bucket).region_names
    if ring.transition is None and set(named) & set(regions_of(ring)):
        assert {ring.member(number).region for number in views[0].of(0, quorum.scheme).all_replicas} <= set(named)
    return result


def check_step(what: str, before: ClusterMetadata, after: ClusterMetadata, bucket: bytes) -> None:
    old, new = sides_of(before, bucket), sides_of(after, bucket)
    transition = before.ring.transition
    reads_move = what == "advance" and transition is not None and transition.stage == Stage.READ_OLD
    unfilled: set[int] = set()
    if reads_move and (waiting := may_advance(JointPlacements(before.ring), {}, {}, quorums(before))):
        unfilled = set(waiting.members) if waiting.what == "bootstrap" else set()
    for was, now in zip(old, new, strict=True):
        if reads_move:
            assert set(was) == set(now), "writes need both sides while reads move"
            assert now[0] - was[0] <= unfilled, "the plan waits until new replicas are filled"
        elif was[0] != now[0]:
            assert what == "plan" and now[0] < was[0], "only a plan moves reads"
            assert majority(len(was[0])) + majority(len(now[0])) > len(was[0])


@pytest.mark.parametrize("block", first_of(range(4)))
@pytest.mark.extended
def test_quorums_intersect_through_any_changes_of_regions(block: int) -> None:
    happened: Counter[str] = Counter()
    for seed in range(3 * block, 3 * block + 3):
        rng = random.Random(seed)
        members = [one for place in range(rng.randint(1, 3)) for one in newcomers(1 + 3 * place, REGIONS[place], 3)]
        table = BucketTable().changed(DEFAULTS, {"conflicts": "none"})
        present = ClusterMetadata(staged(create_ring("c" * 32, members, PARTITIONS)), table).at_level(FEATURE_LEVEL_MAX)
        for _ in range(STEPS):
            try:
                what, after = draw_next_ring(present, rng)
                if what != "force":
                    succession.check_succession(present, after)
            except CallerError:
                continue
            after = decode_ring_value(encode_metadata(after, 0))
            for bucket in BUCKETS:
                check_step(what, present, after, bucket)
            happened[what] += 1
            present = after
    assert min(happened[what] for what in ("plan", "advance", "abort", "force", "bucket")) >= 1, happened
