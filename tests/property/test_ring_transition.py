"""Ring transitions lose no write: in every order of events in small models, and in many orders in larger ones."""

from collections.abc import Callable
from functools import partial
from itertools import combinations, pairwise
from random import Random

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from quorate.base.errors import CallerError
from quorate.base.members import Member
from quorate.dynamo.quorum.put_decision import Need
from quorate.dynamo.quorum.put_tally import JointPutTally, PutTally
from quorate.dynamo.ring.claim import claim
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.schemes import Quorum, sources_awaited
from quorate.dynamo.ring.transition import Side, Stage, StagedRing, staged
from quorate.metadata.placement.create import create_ring
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.lanes import hosts_of
from quorate.metadata.placement.stages import abort, begin_plan, move_member, next_stage
from quorate.metadata.plans.advance import may_advance
from quorate.metadata.plans.plan import Plan, plan_force, plan_join, plan_leave, plan_replace, plan_weight, start
from tests.property.transition_model import (
    DEFAULT_QUORUM,
    LARGE_CASES,
    STATES_MAX,
    Model,
    PlantedBugs,
    explore,
    member,
    planted_bugs_id,
    ring_chain,
    ring_of,
    run_random_schedule,
)
from tests.support.project.sampling import examples

pytestmark = pytest.mark.slow

SMALL_CASES = [
    ([(1,), (2,)], Quorum(1, 1, 1), ()),
    ([(1, 2), (3, 1)], Quorum(2, 1, 2), ()),
    ([(1, 2), (3, 1)], Quorum(2, 2, 1), ()),
    ([(1, 2), (3, 1)], Quorum(2, 1, 1), ()),
    ([(1, 2), (3, 4)], Quorum(2, 2, 1), ()),
    ([(1, 2), (3, 4)], Quorum(2, 1, 2), ()),
    ([(1, 2), (1, 2, 3)], DEFAULT_QUORUM, ()),
    ([(1,), (1, 2), (1, 2, 3)], Quorum(3, 3, 1), ()),
    ([(1, 2), (3, 1), (3, 2)], Quorum(2, 1, 2), ()),
    ([(1, 2), (3, 1), (3, 2)], Quorum(2, 2, 1), ()),
    ([(1, 2), (3, 1), (3, 1)], Quorum(2, 1, 2), (0,)),
    ([(1, 2, 3), (4, 1, 2)], DEFAULT_QUORUM, ()),
    ([(1, 2, 3), (4, 1, 2)], Quorum(3, 3, 1), ()),
]
"""Each case has the replicas at the start and after each plan, the quorum, and the indices of aborted plans."""


@pytest.mark.parametrize(("sets", "quorum", "aborted"), SMALL_CASES)
def test_no_order_of_events_in_a_ring_transition_loses_a_write(
    sets: list[tuple[int, ...]], quorum: Quorum, aborted: tuple[int, ...]
) -> None:
    """One write by a coordinator of any version, with all other events in any order. No read can miss it."""
    rings = ring_chain(*sets, aborted=aborted)
    model = Model(rings, quorum)
    for version in range(len(rings)):
        wrong, last = explore(model, (version,), STATES_MAX)
        assert wrong == "", wrong
        assert last == len(rings) - 1, "the plan can go through"


@pytest.mark.parametrize(
    ("sets", "quorums"),
    [
        ([(1,), (1, 2)], [Quorum(1, 1, 1), Quorum(2, 2, 2)]),
        ([(1, 2), (1, 2, 3)], [Quorum(2, 2, 2), DEFAULT_QUORUM]),
        ([(1, 2), (3, 1)], [Quorum(2, 1, 2)]),
    ],
)
def test_no_order_of_events_loses_a_write_when_joining_nodes_connect_first(
    sets: list[tuple[int, ...]], quorums: list[Quorum]
) -> None:
    rings = ring_chain(*sets, awaits=True)
    assert len(rings) == 5
    for version in range(len(rings)):
        wrong, last = explore(Model(rings, quorums), (version,), STATES_MAX)
        assert wrong == "", wrong
        assert last == len(rings) - 1, "the plan can go through"


@pytest.mark.parametrize(
    "mistakes",
    [
        PlantedBugs(write_only=0),
        PlantedBugs(write_only=1),
        PlantedBugs(read_either=True),
        PlantedBugs(one_source=True),
        PlantedBugs(sources_short=1),
        PlantedBugs(sources_unconfirmed=True),
        PlantedBugs(confirmations_short=1),
        PlantedBugs(unfenced=True),
        PlantedBugs(early_drop=True),
    ],
    ids=planted_bugs_id,
)
def test_the_exhaustive_search_finds_each_planted_bug_in_ring_transitions(mistakes: PlantedBugs) -> None:
    """Every rule of a transition is needed: even one confirmation or one source too few lets a read miss a write."""
    model = Model(ring_chain((1, 2, 3), (4, 1, 2)), DEFAULT_QUORUM, mistakes)
    assert any(explore(model, (version,), STATES_MAX)[0] for version in range(4))


def test_a_copy_made_for_an_aborted_plan_does_not_count_as_complete() -> None:
    rings = ring_chain((1, 2), (3, 1), (3, 1), aborted=(0,))
    wrong, _ = explore(Model(rings, Quorum(2, 2, 1), PlantedBugs(stale_fill=True)), (0,), STATES_MAX)
    assert "misses the write" in wrong
    assert explore(Model(rings, Quorum(2, 2, 1)), (0,), STATES_MAX)[0] == ""


QUORUMS = [DEFAULT_QUORUM, Quorum(3, 1, 3), Quorum(3, 3, 1), Quorum(3, 2, 3), Quorum(3, 1, 1), Quorum(3, 1, 2)]


def test_no_random_schedule_of_a_larger_cluster_loses_a_write() -> None:
    """15,000 schedules, three writes each, of up to six nodes and two plans, some of them aborted."""
    rng = Random(5)
    finished = 0
    for _ in range(50):
        sets = rng.choice(LARGE_CASES)
        rings = ring_chain(*sets, aborted=(0,) if rng.random() < 0.2 and sets[0] == sets[-1] else ())
        model = Model(rings, rng.choice(QUORUMS))
        for _ in range(300):
            writes = tuple(rng.randrange(len(rings)) for _ in range(3))
            wrong, last = run_random_schedule(model, writes, rng, 120)
            assert wrong == "", wrong
            finished += last.decided >= 3
    assert finished > 1_000, "schedules get to the end of plans"


@pytest.mark.parametrize(
    "mistakes", [PlantedBugs(one_source=True), PlantedBugs(confirmations_short=1)], ids=planted_bugs_id
)
def test_random_schedules_also_find_planted_bugs_in_ring_transitions(mistakes: PlantedBugs) -> None:
    rng = Random(6)
    model = Model(ring_chain((1, 2, 3), (4, 1, 2), (4, 1, 5)), DEFAULT_QUORUM, mistakes)
    assert any(run_random_schedule(model, (rng.randrange(7),), rng, 200)[0] for _ in range(3_000))


@pytest.mark.parametrize("quorum", [DEFAULT_QUORUM, Quorum(3, 1, 3), Quorum(3, 3, 1)], ids=str)
def test_a_member_that_is_declared_permanently_stopped_does_not_block_the_plan(quorum: Quorum) -> None:
    """Node 3 acknowledged a write and never returned. With W = 1, the operator accepts that the write may be lost."""
    model = Model(ring_chain((1, 2, 3), (4, 1, 2), stopped=(3,)), quorum, dead=3)
    for version in range(4):
        if version == 0 and quorum.w == 1:
            continue
        wrong, last = explore(model, (version,), STATES_MAX)
        assert wrong == "" and last == 3, wrong


def test_a_plan_waits_for_a_needed_dead_member_unless_it_is_declared_stopped() -> None:
    waits = Model(ring_chain((1, 2, 3), (4, 1, 2)), Quorum(3, 3, 1), dead=3)
    assert explore(waits, (1,), STATES_MAX) == ("", 1)
    goes_on = Model(ring_chain((1, 2, 3), (4, 1, 2)), DEFAULT_QUORUM, dead=3)
    assert explore(goes_on, (1,), STATES_MAX) == ("", 3)


# The transition rules agree with their definitions.


@examples(150)
@given(st.data())
def test_the_check_for_advancing_a_plan_matches_its_definition(data: st.DataObject) -> None:
    """READ_OLD must wait while W old replicas could acknowledge a write under the older ring. READ_NEW must wait while
    R of them could answer a read under it."""
    n = data.draw(st.integers(1, 4))
    quorum = Quorum(n, data.draw(st.integers(1, n)), data.draw(st.integers(1, n)))
    before = tuple(data.draw(st.lists(st.integers(1, 6), min_size=n, max_size=n, unique=True)))
    after = tuple(data.draw(st.lists(st.integers(1, 6), min_size=n, max_size=n, unique=True)))
    stopped = data.draw(st.lists(st.sampled_from(before), max_size=1))
    ring = ring_chain(before, after, stopped=tuple(stopped))[data.draw(st.sampled_from([1, 2]))]
    transition = ring.transition
    assert transition is not None
    placements = JointPlacements(ring)
    confirmed = {node: data.draw(st.integers(transition.since - 1, transition.since + 1)) for node in range(1, 7)}
    newcomers = [node for node in after if node not in before]
    filled = {node: data.draw(st.sampled_from([transition.began, transition.began - 2])) for node in newcomers}
    lagging = [node for node in before if confirmed[node] < transition.since and node not in stopped]
    changing = set(before) != set(after)
    if transition.stage == Stage.READ_OLD:
        living = [node for node in before if node not in stopped]
        by_the_newer = [node for node in living if node not in lagging]
        escapes = [
            nodes
            for nodes in combinations(before, quorum.w)
            if any(node in living for node in nodes) and not any(node in by_the_newer for node in nodes)
        ]
        waits = any(version != transition.began for version in filled.values()) or bool(escapes)
    else:
        waits = quorum.overlaps and len(lagging) >= quorum.r
    found = may_advance(placements, confirmed, filled, [quorum])
    assert (found is not None) == (changing and waits)
    assert found is None or (found.members and found.partitions == 1 and found.text({1: "n1"}))


@examples(150)
@given(st.data())
def test_a_joining_replica_is_complete_only_after_syncing_with_every_possible_write_quorum(data: st.DataObject) -> None:
    n = data.draw(st.integers(1, 5))
    w = data.draw(st.integers(1, n))
    before = tuple(range(1, n + 1))
    stopped = data.draw(st.lists(st.sampled_from(before), max_size=n, unique=True))
    placed = JointPlacements(ring_chain(before, (9, *before[1:]))[1]).of(0, n)
    compared = [node for node in data.draw(st.lists(st.sampled_from(before), unique=True)) if node not in stopped]
    down = data.draw(st.lists(st.sampled_from(before), unique=True))
    awaited = sources_awaited(placed.sides[0], compared, stopped, down, [Quorum(n, 1, w)])
    living = [node for node in before if node not in stopped]
    met = all(
        any(node in compared for node in nodes)
        for nodes in combinations(before, w)
        if any(node in living for node in nodes)
    )
    all_in_reach = all(node in compared or node in down for node in living)
    assert (not awaited) == (met and all_in_reach)
    assert not any(node in compared or node in stopped for node in awaited)


@examples(200)
@given(st.data())
def test_the_joint_quorum_count_equals_a_brute_force_count(data: st.DataObject) -> None:
    sides = [(1, 2, 3), (4, 1, 2)]
    needed = data.draw(st.integers(1, 3))
    asked = {node: node for node in (1, 2, 3, 4)}
    for fallback in (5, 6):
        if data.draw(st.booleans()):
            asked[fallback] = data.draw(st.sampled_from([1, 2, 3, 4]))
    gone = data.draw(st.lists(st.sampled_from([1, 2, 3, 4]), unique=True, max_size=2))
    for home in gone:
        asked.pop(home, None)
    coordinator, *others = asked
    tally = PutTally(needed, coordinator, tuple(others))
    tally.joint = JointPutTally((needed, needed), sides, asked, gone)
    borrowed = [sum(home in side for home in gone) for side in sides]

    def counted(acknowledged: Callable[[int], bool]) -> list[int]:
        """Count each side's acknowledgements: those for its own replicas, plus as many others as it may borrow."""
        found = []
        for side, most in zip(sides, borrowed, strict=True):
            own = sum(acknowledged(node) and home in side for node, home in asked.items())
            other = sum(acknowledged(node) and home not in side for node, home in asked.items())
            found.append(own + min(most, other))
        return found

    events = data.draw(st.lists(st.tuples(st.sampled_from(sorted(asked)), st.booleans()), max_size=12))
    heard: dict[int, bool] = {}
    before = Need.PENDING
    for node, acknowledged in events:
        heard.setdefault(node, acknowledged)
        (tally.on_acknowledged if acknowledged else tally.on_failed)(node)
        got = counted(lambda other: heard.get(other, False))
        may_get = counted(lambda other: heard.get(other, True))
        if before is not Need.PENDING:
            assert tally.quorum is before
        elif min(got) >= needed:
            assert tally.quorum is Need.MET
        elif min(may_get) >= needed:
            assert tally.quorum is Need.PENDING
        else:  # A quorum that was impossible from the start is missed at the first failure, or the last answer.
            is_noticed = False in heard.values() or len(heard) == len(asked)
            assert tally.quorum is (Need.MISSED if is_noticed else Need.PENDING)
        before = tally.quorum
    assert sorted(tally.missing()) == sorted(node for node in asked if not heard.get(node, False))


# Consecutive plans on real rings, checked at every stage.


def newcomer(ring: StagedRing, host: int, weight: int, place: int = 1) -> Member:
    number = ring.last_number + place
    return Member(number, f"{number:032x}", f"n{number}", f"h{host}", f"z{number % 2}", weight, "p:1", "c:1", "h:1")


def random_plan(ring: StagedRing, rng: Random, quorums: list[Quorum]) -> Plan:
    """Return a random plan that the planner accepts. It changes one member or several."""
    while True:
        several = rng.randrange(1, 3)
        numbers = [one.number for one in rng.sample(ring.members, min(several, len(ring.members)))]
        joiners = [newcomer(ring, rng.randrange(1, 9), rng.randrange(1, 4), place + 1) for place in range(several)]
        plans: list[Callable[[], Plan]] = [
            partial(plan_join, ring, joiners, quorums),
            partial(plan_leave, ring, numbers, quorums),
            partial(plan_replace, ring, numbers, joiners, quorums),
            partial(plan_weight, ring, numbers, rng.randrange(1, 4), quorums),
        ]
        try:
            return rng.choice(plans if len(ring.members) < 6 else plans[1:])()
        except CallerError:
            continue


def random_ring_versions(rng: Random, plans: int, quorums: list[Quorum]) -> list[StagedRing]:
    members = [member(number) for number in range(1, rng.randrange(2, 5))]
    rings = [staged(create_ring("c" * 32, members, 16))]
    for _ in range(plans):
        rings.append(start(rings[-1], random_plan(rings[-1], rng, quorums)))
        while rings[-1].transition is not None:
            given_up = rings[-1].transition.stage == Stage.READ_OLD and rng.random() < 0.2
            rings.append(abort(rings[-1]) if given_up else next_stage(rings[-1]))
    return rings


@examples(25)
@given(st.integers(0, 10**9))
def test_each_stage_of_a_plan_has_the_expected_replicas_on_separate_hosts(seed: int) -> None:
    """In every stage, no preference list is empty or short, and replicas share no host."""
    rings = random_ring_versions(Random(seed), 4, [DEFAULT_QUORUM, Quorum(2, 1, 2)])
    for ring in rings:
        placements = JointPlacements(ring)
        hosts = {one.number: one.host for one in ring.members}
        sides = (
            [ring.transition.before, ring.transition.after] if ring.transition else [Side(ring.members, ring.owners)]
        )
        read = sides[0] if ring.transition is None or ring.transition.stage == Stage.READ_OLD else sides[1]
        for n in (1, 2, 3):
            by_hand = [PreferenceLists(StagedRing("c", 1, side.members, side.owners)) for side in sides]
            for partition in range(ring.partitions):
                placed = placements.of(partition, n)
                replicas = [lists.of(partition, n).replicas for lists in by_hand]
                assert placed.read_replicas == replicas[sides.index(read)] and placed.read_replicas
                assert set(placed.write_replicas) == {number for side in replicas for number in side}
                assert sorted([*placed.write_replicas, *placed.fallbacks]) == sorted(hosts)
                assert placed.changing == (len({frozenset(side) for side in replicas}) > 1)
                assert placed.sides == (tuple(replicas) if placed.changing else (placed.read_replicas,))
                for side, members in zip(replicas, [made.members for made in sides], strict=True):
                    possible = min(n, len({one.host for one in members}))
                    assert len({hosts[number] for number in side}) >= possible


@examples(20)
@given(st.integers(0, 10**9), st.sampled_from([DEFAULT_QUORUM, Quorum(3, 1, 3), Quorum(2, 2, 1)]))
@example(844, DEFAULT_QUORUM)
def test_plans_from_the_real_planner_lose_no_write(seed: int, quorum: Quorum) -> None:
    rng = Random(seed)
    rings = random_ring_versions(rng, 2, [quorum])
    finished = False
    for partition in (0, 5, 11):
        model = Model(rings, quorum, partition=partition)
        for steps in [400] * 20 + [4_000] * 2:
            wrong, last = run_random_schedule(model, tuple(rng.randrange(len(rings)) for _ in range(3)), rng, steps)
            assert wrong == "", wrong
            finished |= last.decided == len(rings) - 1
    assert finished, "some schedule gets through both plans"


@examples(40)
@given(st.integers(0, 10**9))
def test_a_plan_predicts_its_moves_copies_and_shares_correctly(seed: int) -> None:
    rng = Random(seed)
    rings = random_ring_versions(rng, 1, [DEFAULT_QUORUM])
    ring = rings[-1]
    plan = random_plan(ring, rng, [DEFAULT_QUORUM])
    assert_few_copies(Side(ring.members, ring.owners), plan.after, 3)
    assert has_workers(ring.members, plan.after.members) or len(plan.moves) <= plan.fewest_moves * 1.05
    owners = list(ring.owners)
    for move in plan.moves:
        assert owners[move.partition] == move.source
        owners[move.partition] = move.target
    assert owners == plan.after.owners
    begun = begin_plan(ring, plan.id, plan.after, plan.stopped)
    placements = JointPlacements(begun)
    placed = [placements.of(partition, 3) for partition in range(16)]
    assert plan.copied[3] == sum(len(one.write_replicas) - len(one.sides[0]) for one in placed)
    for share in plan.shares:
        assert share.owned_before == ring.owners.count(share.number)
        assert share.owned_after == owners.count(share.number)
        assert share.copies[3] == tuple(sum(share.number in one.sides[end] for one in placed) for end in (0, -1))


def test_a_ring_without_a_plan_has_one_placement() -> None:
    placements = JointPlacements(ring_of((1, 2, 3)))
    assert placements.changes(3) == {}
    assert placements.of(0, 3).sides == ((1, 2, 3),)


# Any sequence of changes, over 1 to 50 members.


def random_member(number: int, rng: Random, hosts: int, zones: int, heavy: int) -> Member:
    host, weight = rng.randrange(hosts), rng.randrange(1, heavy + 1)
    return Member(number, f"{number:032x}", f"n{number}", f"h{host}", f"z{host % zones}", weight, "p:1", "c:1", "h:1")


def sides_of(ring: StagedRing) -> list[Side]:
    if ring.transition is None:
        return [Side(ring.members, ring.owners)]
    return [ring.transition.before, ring.transition.after]


def assert_balanced(side: Side) -> None:
    """Check that each member's share matches its weight, within 5% or one token, whichever is more."""
    weight = sum(one.weight for one in side.members)
    for one in side.members:
        fair = len(side.owners) * one.weight / weight
        assert abs(side.owners.count(one.number) - fair) <= max(1.0, 0.05 * fair)


def assert_replicas_apart(ring: StagedRing, n: int) -> None:
    """No two replicas of a side share a host or a zone while there are enough of them."""
    placements = JointPlacements(ring)
    for index, side in enumerate(sides_of(ring)):
        host_of = {one.number: one.host for one in side.members}
        zone_of = {one.number: one.zone for one in side.members}
        hosts, zones = min(n, len(set(host_of.values()))), min(n, len(set(zone_of.values())))
        for partition in range(ring.partitions):
            sides = placements.of(partition, n).sides
            replicas = sides[index] if len(sides) > index else sides[0]
            assert len(replicas) == min(n, len(side.members))
            assert len({host_of[number] for number in replicas}) == hosts
            assert len({zone_of[number] for number in replicas}) == zones


def has_workers(*sides: list[Member]) -> bool:
    """True if further tokens may move to keep lanes. `assert_few_copies` bounds the data that such plans copy."""
    return any(len(hosts_of(members)) < len(members) for members in sides)


def assert_few_moves(before: Side, after: Side) -> None:
    """Check that the moved tokens exceed the minimum for fair shares by at most 5%."""
    weight, size = sum(one.weight for one in after.members), len(after.owners)
    shares = {one.number: (size * one.weight // weight, -(-size * one.weight // weight)) for one in after.members}
    held = {number: before.owners.count(number) for number in {*before.owners, *shares}}
    given = sum(max(0, count - shares.get(number, (0, 0))[1]) for number, count in held.items())
    taken = sum(max(0, least - held[number]) for number, (least, _) in shares.items())
    moved = sum(old != new for old, new in zip(before.owners, after.owners, strict=True))
    assert has_workers(before.members, after.members) or moved <= 1.05 * max(given, taken)


def copies_of(side: Side, n: int) -> set[tuple[int, int]]:
    """Return (partition, member) for each stored copy."""
    lists = PreferenceLists(side)
    return {(partition, number) for partition in range(len(side.owners)) for number in lists.replicas(partition, n)}


def assert_few_copies(before: Side, after: Side, n: int) -> None:
    """Check that a plan copies at most 1.5 times as much as one that ignores lanes, plus two tokens for rounding.

    A host whose workers change may also deal its own copies anew among them.
    """
    held = copies_of(before, n)
    without_lanes = Side(after.members, claim(before.owners, after.members, len(before.owners), n))
    changed_hosts = {one.host for one in set(before.members) ^ set(after.members)}
    reshaped = [host for host in hosts_of(after.members) if len(host) > 1 and host[0].host in changed_hosts]
    workers = {one.number for host in reshaped for one in host}
    dealt_anew = sum(number in workers for _, number in held)
    assert len(copies_of(after, n) - held) <= 1.5 * len(copies_of(without_lanes, n) - held) + dealt_anew + 2 * n


def begin_random_change(
    ring: StagedRing, kind: str, joiners: list[Member], old: list[int], weight: int, quorum: Quorum, rng: Random
) -> StagedRing:
    """Return the ring version that begins a change of this kind, of one or more members. Raises `CallerError`."""
    if kind == "force":
        lost = rng.sample(ring.members, rng.randrange(1, max(2, len(ring.members))))
        return plan_force(ring, [one.number for one in lost], [quorum])[0]
    if kind == "move":
        return move_member(ring, msgspec.structs.replace(ring.member(old[0]), peer_address=f"p:{ring.version + 1}"))
    if kind == "join":
        return start(ring, plan_join(ring, joiners, [quorum]))
    if kind == "leave":
        return start(ring, plan_leave(ring, old, [quorum]))
    if kind == "replace":
        return start(ring, plan_replace(ring, old, joiners, [quorum]))
    return start(ring, plan_weight(ring, old, weight, [quorum]))


@examples(25)
@given(st.integers(0, 10**9), st.integers(1, 50), st.sampled_from([1, 3, 100]), st.sampled_from([1, 2, 3, 5]))
def test_any_sequence_of_membership_changes_keeps_rings_balanced_and_moves_few_partitions(
    seed: int, size: int, heavy: int, n: int
) -> None:
    rng = Random(seed)
    hosts = rng.choice([rng.randrange(1, 51), 10**6])  # With so many, no two members share one.
    zones, quorum = rng.randrange(1, 5), Quorum(n, 1, n)
    members = [random_member(number, rng, hosts, zones, heavy) for number in range(1, size + 1)]
    rings = [staged(create_ring("c" * 32, members, 128, n))]
    for _ in range(5):
        ring = rings[-1]
        numbers = range(ring.last_number + 1, ring.last_number + rng.randrange(2, 5))
        joiners = [random_member(number, rng, hosts, zones, heavy) for number in numbers]
        old = [one.number for one in rng.sample(ring.members, min(len(ring.members), rng.randrange(1, 4)))]
        weight = rng.randrange(1, heavy + 1)
        kind = rng.choice(["join", "leave", "replace", "weight", "force", "move"])
        try:
            rings.append(begin_random_change(ring, kind, joiners, old, weight, quorum, rng))
        except CallerError:
            continue
        while rings[-1].transition is not None:
            given_up = rings[-1].transition.stage == Stage.READ_OLD and rng.random() < 0.1
            rings.append(abort(rings[-1]) if given_up else next_stage(rings[-1]))
    for earlier, later in pairwise(rings):
        assert later.version > earlier.version and later.last_number >= earlier.last_number
        assert later.departed[: len(earlier.departed)] == earlier.departed
        if earlier.transition is None and later.transition is not None:
            assert_few_copies(later.transition.before, later.transition.after, n)
    for ring in rings:
        for side in sides_of(ring):
            assert_balanced(side)
        if ring.transition is not None:
            assert_few_moves(ring.transition.before, ring.transition.after)
        assert_replicas_apart(ring, n)
        assert not {one.number for one in ring.members} & {gone.number for gone in ring.departed}
