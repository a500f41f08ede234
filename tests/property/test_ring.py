"""The ring's invariants hold for 1 to 50 members, any weights, hosts and zones, and any joins and leaves."""

from collections import Counter
from fractions import Fraction
from math import ceil, floor

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.members import Member
from quorate.dynamo.ring.claim import claim
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.validation import check_ring
from quorate.metadata.placement.create import create_ring
from tests.support.project.sampling import examples

CLUSTER_ID = "c" * 32


def make_member(number: int, host: int, zone: int, weight: int) -> Member:
    return Member(number, f"{number:032x}", f"n{number}", f"h{host}", f"z{zone}", weight, "p:1", "c:1", "h:1")


@st.composite
def member_lists(draw: st.DrawFn, size_max: int = 50) -> list[Member]:
    """Members whose hosts and zones may coincide; sometimes one host is in two zones, as after an operator's
    mistake."""
    size = draw(st.integers(1, size_max))
    hosts = draw(st.integers(1, size))
    zones = draw(st.integers(1, 4))
    heavy = draw(st.sampled_from([1, 1, 4, 100]))
    labels = st.tuples(st.integers(1, hosts), st.integers(1, zones), st.integers(1, heavy))
    drawn = draw(st.lists(labels, min_size=size, max_size=size))
    return [make_member(number, host, zone, weight) for number, (host, zone, weight) in enumerate(drawn, 1)]


@st.composite
def changes(draw: st.DrawFn) -> tuple[list[Member], list[Member]]:
    """Draw the members before and after a change in which some leave and some join."""
    pool = draw(member_lists())
    before = [member for member in pool if draw(st.integers(0, 3))] or pool[:1]
    after = [member for member in pool if draw(st.integers(0, 3))] or pool[-1:]
    return before, after


def fewest_moves(held: Counter[int], members: list[Member], partitions: int) -> int:
    """Return a lower bound on the tokens that must move until every member has its fair share, rounded up or down."""
    total = sum(member.weight for member in members)
    share = {member.number: Fraction(partitions * member.weight, total) for member in members}
    given = sum(max(0, count - ceil(share.get(number, 0))) for number, count in held.items())
    taken = sum(max(0, floor(fair) - held[number]) for number, fair in share.items())
    return max(given, taken)


def naive_preference_list(ring: Ring, partition: int, n: int) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Compute the preference list naively: for each next place, scan the whole walk again."""
    walk: list[Member] = []
    for step in range(ring.partitions):
        owner = ring.member(ring.owners[(partition + step) % ring.partitions])
        if owner not in walk:
            walk.append(owner)
    walk += sorted((member for member in ring.members if member not in walk), key=lambda member: member.number)
    chosen: list[Member] = []
    while len(chosen) < len(ring.members):
        hosts = [member.host for member in chosen]
        zones = [member.zone for member in chosen]
        left = [member for member in walk if member not in chosen]
        fresh_host = [member for member in left if member.host not in hosts]
        fresh_both = [member for member in fresh_host if member.zone not in zones]
        chosen.append((fresh_both or fresh_host or left)[0])
    numbers = tuple(member.number for member in chosen)
    return numbers[:n], numbers[n:]


@examples(15)
@given(member_lists(12), st.sampled_from([16, 64]), st.integers(1, 5), st.data())
def test_the_ring_walk_equals_a_brute_force_model(
    members: list[Member], partitions: int, n: int, data: st.DataObject
) -> None:
    numbers = st.sampled_from([member.number for member in members])
    owners = data.draw(st.lists(numbers, min_size=partitions, max_size=partitions))
    ring = Ring(CLUSTER_ID, 1, members, owners)
    lists = PreferenceLists(ring)
    for partition in range(partitions):
        made = lists.of(partition, n)
        assert (made.replicas, made.fallbacks) == naive_preference_list(ring, partition, n)
        assert made.replicas[0] == owners[partition]


@examples(10)
@given(member_lists(), st.sampled_from([64, 256, 1024]), st.integers(1, 5))
def test_a_newly_created_ring_is_valid(members: list[Member], partitions: int, n: int) -> None:
    check_ring(create_ring(CLUSTER_ID, members, partitions, n), n)


@examples(10)
@given(changes(), st.sampled_from([64, 128, 512]), st.integers(1, 5))
def test_a_membership_change_moves_few_partitions_and_leaves_a_valid_ring(
    change: tuple[list[Member], list[Member]], partitions: int, n: int
) -> None:
    before, after = change
    previous = create_ring(CLUSTER_ID, before, partitions, n).owners
    owners = claim(previous, after, partitions, n)
    check_ring(Ring(CLUSTER_ID, 2, after, owners), n)
    moved = sum(old != new for old, new in zip(previous, owners, strict=True))
    assert moved <= 1.05 * fewest_moves(Counter(previous), after, partitions)


@examples(10)
@given(member_lists(), st.lists(member_lists(), min_size=1, max_size=4), st.integers(1, 4))
def test_a_series_of_membership_changes_keeps_the_ring_balanced(
    start: list[Member], then: list[list[Member]], n: int
) -> None:
    owners = create_ring(CLUSTER_ID, start, 128, n).owners
    for members in then:
        previous, owners = owners, claim(owners, members, 128, n)
        check_ring(Ring(CLUSTER_ID, 2, members, owners), n)
        moved = sum(old != new for old, new in zip(previous, owners, strict=True))
        assert moved <= 1.05 * fewest_moves(Counter(previous), members, 128)


@examples(10)
@given(changes())
def test_partition_assignment_depends_only_on_the_set_of_members(change: tuple[list[Member], list[Member]]) -> None:
    """A node computes the same owners in whatever order it lists the members, and a second `claim` changes nothing."""
    before, after = change
    previous = create_ring(CLUSTER_ID, before, 128).owners
    owners = claim(previous, after, 128, 3)
    assert claim(previous, after[::-1], 128, 3) == owners
    assert create_ring(CLUSTER_ID, before[::-1], 128).owners == previous
    assert claim(owners, after, 128, 3) == owners


def load_range(owners: list[int], members: list[Member]) -> tuple[float, float]:
    """Return the smallest and largest number of replicas that any member holds, as multiples of the mean."""
    lists = PreferenceLists(Ring(CLUSTER_ID, 1, members, owners))
    held = Counter(number for partition in range(len(owners)) for number in lists.of(partition, 3).replicas)
    mean = 3 * len(owners) / len(members)
    return min(held.values()) / mean, max(held.values()) / mean


@pytest.mark.parametrize("sizes", [range(3, 17), range(16, 2, -1)], ids=["growing", "shrinking"])
def test_equal_members_hold_equal_numbers_of_replicas_as_a_cluster_grows_and_shrinks(sizes: range) -> None:
    """Equal members on hosts of their own hold as many replicas as each other, within 5%, through every change."""
    owners: list[int] | None = None
    for size in sizes:
        members = [make_member(number, number, 1, 1) for number in range(1, size + 1)]
        owners = claim(owners, members, 1024, 3)
        least, most = load_range(owners, members)
        assert 0.95 <= least <= most <= 1.05, f"{size} members: {least:.3f} to {most:.3f}"


def test_the_load_of_a_zone_is_spread_evenly_over_its_members_when_zones_differ_in_size() -> None:
    """Three zones have 3, 2 and 2 members. Each zone holds one replica of everything, which its members share."""
    members = [make_member(number, number, number % 3, 1) for number in range(1, 8)]
    least, most = load_range(create_ring(CLUSTER_ID, members, 1024).owners, members)
    assert least >= 0.9 * (7 / 3 / 3)
    assert most <= 1.1 * (7 / 3 / 2)


def walk_around(ring: Ring, partition: int) -> list[int]:
    """The reference walk: once around the ring, one position at a time."""
    numbers = [member.number for member in ring.members]
    around = [ring.owners[(partition + step) % ring.partitions] for step in range(ring.partitions)]
    return list(dict.fromkeys(around + sorted(numbers)))


def reference_member_order(ring: Ring, walk: list[int]) -> list[int]:
    """The reference order of the members, in which each pass covers the whole walk."""
    chosen: list[int] = []
    for zones_too, hosts_too in ((True, True), (False, True), (False, False)):
        for number in walk:
            others = [ring.member(other) for other in chosen]
            new_host = ring.member(number).host not in [other.host for other in others]
            new_zone = ring.member(number).zone not in [other.zone for other in others]
            if number not in chosen and (new_host or not hosts_too) and (new_zone or not zones_too):
                chosen.append(number)
    return chosen


@examples(10)
@given(member_lists(20), st.sampled_from([1, 2, 16, 32, 64, 128]), st.booleans(), st.data())
def test_cached_preference_lists_equal_those_from_walking_the_ring(
    members: list[Member], partitions: int, apart: bool, data: st.DataObject
) -> None:
    """This includes members with few, distant tokens or none, queried in any order, through both `replicas` and
    `of`."""
    if apart:
        members = [make_member(member.number, member.number, 1, 1) for member in members]
    numbers = [member.number for member in members]
    common = st.sampled_from(data.draw(st.lists(st.sampled_from(numbers), min_size=1, max_size=3)))
    owners = data.draw(st.lists(common, min_size=partitions, max_size=partitions))
    for rare in data.draw(st.lists(st.sampled_from(numbers), max_size=6)):
        owners[data.draw(st.integers(0, partitions - 1))] = rare
    ring = Ring(CLUSTER_ID, 1, members, owners)
    lists = PreferenceLists(ring)
    order = list(range(partitions))
    data.draw(st.randoms(use_true_random=False)).shuffle(order)
    for partition in order[:48]:
        expected = reference_member_order(ring, walk_around(ring, partition))
        for n in (1, 3, 16):
            assert lists.replicas(partition, n) == tuple(expected[:n])
            made = lists.of(partition, n)
            assert (made.replicas, made.fallbacks) == (tuple(expected[:n]), tuple(expected[n:]))
