"""No write is lost or missed while a bucket's n, r and w change. The tests try every order of events in small models,
and many in larger ones. Planted bugs, such as one confirmation too few, show that the search finds violations."""

from random import Random

import pytest

from quorate.dynamo.ring.schemes import Quorum
from tests.property.transition_model import (
    DEFAULT_QUORUM,
    LARGE_CASES,
    STATES_MAX,
    Model,
    PlantedBugs,
    explore,
    planted_bugs_id,
    ring_chain,
    run_random_schedule,
)

THREE_MEMBERS = (1, 2, 3)
PROPERTY_CHANGE_CASES: list[tuple[list[tuple[int, ...]], list[Quorum], tuple[int, ...]]] = [
    ([THREE_MEMBERS, THREE_MEMBERS], [Quorum(1, 1, 1), DEFAULT_QUORUM], ()),
    ([THREE_MEMBERS, THREE_MEMBERS], [DEFAULT_QUORUM, Quorum(1, 1, 1)], ()),
    ([THREE_MEMBERS, THREE_MEMBERS], [Quorum(3, 1, 1), DEFAULT_QUORUM], ()),
    ([THREE_MEMBERS, THREE_MEMBERS], [DEFAULT_QUORUM, Quorum(3, 1, 3)], ()),
    ([THREE_MEMBERS, THREE_MEMBERS], [Quorum(3, 1, 3), Quorum(3, 3, 1)], ()),
    ([THREE_MEMBERS, THREE_MEMBERS], [Quorum(3, 3, 1), Quorum(2, 1, 2)], ()),
    ([THREE_MEMBERS, THREE_MEMBERS], [Quorum(2, 2, 1), Quorum(3, 1, 3)], ()),
    ([(1, 2), (1, 2), (1, 2)], [Quorum(2, 1, 1), Quorum(2, 2, 1), Quorum(1, 1, 1)], ()),
    ([(1, 2), (1, 2), (1, 2)], [Quorum(1, 1, 1), Quorum(2, 1, 2), Quorum(2, 2, 1)], (0,)),
    ([(1,), (1, 2)], [Quorum(1, 1, 1), Quorum(2, 2, 2)], ()),
    ([(1, 2), THREE_MEMBERS], [Quorum(2, 2, 2), DEFAULT_QUORUM], ()),
    ([(1, 2), (3, 1)], [Quorum(2, 2, 1), Quorum(1, 1, 1)], ()),
]
"""Each case has the members and the quorums, at the start and after each plan, and the indices of aborted plans."""


@pytest.mark.extended
@pytest.mark.parametrize(("sets", "quorums", "aborted"), PROPERTY_CHANGE_CASES)
def test_no_order_of_events_loses_a_write_while_n_r_and_w_change(
    sets: list[tuple[int, ...]], quorums: list[Quorum], aborted: tuple[int, ...]
) -> None:
    """No read under any ring version misses a write under any other."""
    rings = ring_chain(*sets, aborted=aborted)
    model = Model(rings, quorums)
    for version in range(len(rings)):
        wrong, last = explore(model, (version,), STATES_MAX)
        assert wrong == "", wrong
        assert last == len(rings) - 1, "the plan can go through"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mistakes", "quorums"),
    [
        (PlantedBugs(newcomers_only=True), [Quorum(3, 1, 1), DEFAULT_QUORUM]),
        (PlantedBugs(newcomers_only=True), [DEFAULT_QUORUM, Quorum(1, 1, 1)]),
        (PlantedBugs(filled_short=1), [Quorum(3, 1, 1), DEFAULT_QUORUM]),
        (PlantedBugs(filled_short=1), [Quorum(1, 1, 1), DEFAULT_QUORUM]),
        (PlantedBugs(sources_short=1), [DEFAULT_QUORUM, Quorum(1, 1, 1)]),
        (PlantedBugs(sources_short=1), [Quorum(3, 1, 1), DEFAULT_QUORUM]),
        (PlantedBugs(sources_unconfirmed=True), [DEFAULT_QUORUM, Quorum(1, 1, 1)]),
        (PlantedBugs(confirmations_short=1), [DEFAULT_QUORUM, Quorum(3, 3, 1)]),
        (PlantedBugs(one_w=True), [Quorum(1, 1, 1), DEFAULT_QUORUM]),
        (PlantedBugs(write_only=0), [Quorum(1, 1, 1), DEFAULT_QUORUM]),
        (PlantedBugs(write_only=1), [DEFAULT_QUORUM, Quorum(1, 1, 1)]),
        (PlantedBugs(unfenced=True), [DEFAULT_QUORUM, Quorum(1, 1, 1)]),
    ],
    ids=planted_bugs_id,
)
def test_each_planted_bug_in_changing_properties_is_found(mistakes: PlantedBugs, quorums: list[Quorum]) -> None:
    """With one filled replica, source or confirmation fewer, a read misses a write."""
    model = Model(ring_chain(THREE_MEMBERS, THREE_MEMBERS), quorums, mistakes)
    assert any(explore(model, (version,), STATES_MAX)[0] for version in range(4))


@pytest.mark.slow
def test_no_random_schedule_loses_a_write_while_members_and_properties_change() -> None:
    rng = Random(7)
    finished = 0
    for _ in range(60):
        sets = rng.choice(
            [*LARGE_CASES, [THREE_MEMBERS, THREE_MEMBERS, THREE_MEMBERS], [(1, 2, 3, 4), (1, 2, 3, 4), (1, 2, 3, 5)]]
        )
        terms = []
        for members in sets:
            n = rng.randrange(1, len(members) + 1)
            terms.append(Quorum(n, rng.randrange(1, n + 1), rng.randrange(1, n + 1)))
        rings = ring_chain(*sets, aborted=(0,) if rng.random() < 0.2 and sets[0] == sets[-1] else ())
        model = Model(rings, terms)
        for _ in range(150):
            wrong, last = run_random_schedule(model, tuple(rng.randrange(len(rings)) for _ in range(3)), rng, 200)
            assert wrong == "", (wrong, sets, terms)
            finished += last.decided >= 3
    assert finished > 1_000, "schedules get to the end of plans"
