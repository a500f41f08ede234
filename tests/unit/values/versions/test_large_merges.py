"""Merging only the differences of two large collections gives the same result as a full merge."""

from random import Random

import pytest

from quorate.dynamo.versions.record import Element, Elements, Record
from quorate.values.elements.merge import element_sort_key, sync_elements

ACTORS = [1 << 48, 2 << 48, 3 << 48]


def random_element(random: Random, size: int) -> Element:
    counter = random.randrange(1, 9)
    return Element(b"s%05d" % random.randrange(size), random.choice(ACTORS), counter, counter)


def random_version(elements: list[Element], random: Random, changes: int) -> Record:
    """Return a version that lacks some of `elements`, and has some others."""
    kept = set(elements) - set(random.sample(elements, min(changes, len(elements))))
    kept |= {random_element(random, len(elements) + 1) for _ in range(changes)}
    return Record({actor: random.randrange(1, 10) for actor in ACTORS}, [], tuple(sorted(kept, key=element_sort_key)))


def merged_one_by_one(left: Record, right: Record) -> Elements:
    """The reference merge: an element stays if the other side has it too, or has not seen the write that added it."""
    found = set(left.elements) & set(right.elements)
    for record, other in ((left, right), (right, left)):
        found |= {element for element in record.elements if element.counter > other.clock[element.actor]}
    return tuple(sorted(found, key=element_sort_key))


@pytest.mark.sample(8)
@pytest.mark.parametrize("changes", [0, 1, 3, 30, 500])
@pytest.mark.parametrize("size", [0, 1, 40, 256, 2_000])
def test_the_optimised_element_merge_equals_the_element_by_element_merge_at_any_size(size: int, changes: int) -> None:
    for seed in range(10):
        random = Random(seed)
        elements = list(dict.fromkeys([random_element(random, size + 1) for _ in range(size)]))
        left, right = random_version(elements, random, changes), random_version(elements, random, changes)
        merged = sync_elements(left, right)
        assert merged == merged_one_by_one(left, right) == sync_elements(right, left)
        if merged == left.elements:
            assert merged is left.elements, "whoever merges can see that nothing has changed"
