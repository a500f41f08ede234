"""The order by score of large sorted sets, which is worked out of the one before it."""

from __future__ import annotations

from random import Random

import pytest

from quorate.dynamo.versions.record import Element, Elements
from quorate.node.crdt.elements import SORTED_SET, score_of
from quorate.node.crdt.sorted_sets import RecentSortedSets, SortedSet

MEMBERS = 300


def random_element(random: Random, counter: int) -> Element:
    """Scores are few, so that many are equal; two actors may have elements in one member."""
    score = random.choice([0.0, -0.0, 1.0, 2.5, -3.0])
    name = SORTED_SET + b"%d" % random.randrange(MEMBERS)
    return Element(name, random.choice([1, 2]) << 48, counter, counter, random.choice([score, score_of(score)]))


def with_changes(elements: Elements, random: Random, changes: int, counter: int) -> Elements:
    by_place = {(element.name, element.actor): element for element in elements}
    for place in random.sample(sorted(by_place), min(changes // 2, len(by_place))):
        del by_place[place]
    for _ in range(changes):
        element = random_element(random, counter)
        by_place[element.name, element.actor] = element
    return tuple([by_place[place] for place in sorted(by_place)])


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(20))
def test_the_order_after_changes_is_that_of_all_members_sorted(seed: int) -> None:
    random = Random(seed)
    recent = RecentSortedSets(members_min=10, members_max=10_000)
    elements = with_changes((), random, MEMBERS, 1)
    for counter in range(2, 50):
        found = recent.read(b"board", elements)
        assert found.ranked == SortedSet(elements).ranked
        elements = with_changes(elements, random, random.choice([0, 1, 2, 5, 100]), counter)


def test_after_few_changes_not_all_members_are_sorted() -> None:
    random = Random(1)
    recent = RecentSortedSets(members_min=10, members_max=10_000)
    elements = with_changes((), random, MEMBERS, 1)
    assert recent.read(b"board", elements)._ranked is None
    assert recent.read(b"board", elements).ranked
    assert recent.read(b"board", with_changes(elements, random, 2, 2))._ranked is not None
    assert recent.read(b"board", with_changes(elements, random, MEMBERS, 3))._ranked is None
