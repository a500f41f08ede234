"""Merges the elements of two records, applying dotted version vectors to each element.

A version of an element survives if the other record also holds it, or has not seen the event that wrote it. So a
removed element stays removed without a tombstone as long as the record exists, and a concurrent write of it survives.

One event can write many elements, and later writes can replace only some of them. Unlike siblings, several elements may
share an actor, because clients get no contexts for single elements.
"""

from collections.abc import Sequence
from typing import Final

from quorate.dynamo.versions.record_types import Actor, Record, Sibling, VersionVector
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT, end_of_block
from quorate.storage.element_types import Element, Elements, Expiry, Paged, ResetTree
from quorate.values.elements.elements import OBSERVED_RESET
from quorate.values.elements.shard_resets import merge_shard_copies

_BLOCK_ELEMENTS: Final = 256
"""The most elements that `differences` compares as one block. It must be a power of 4."""
_TREE_VALUE_TYPES: Final = (Paged, ResetTree)


def sync_elements(left: Record, right: Record) -> Elements:
    """The merged elements of both records. If they equal those of `left` or `right`, that tuple is returned."""
    mine, theirs = left.elements, right.elements
    if mine == theirs:
        return mine
    assert not any(type(element.value) in _TREE_VALUE_TYPES for element in mine[-3:] + theirs[-3:]), (
        "see `values.collections.merge`"
    )
    only_mine, others = differences(mine, theirs)
    only_theirs = {element_sort_key(element): element for element in others}
    lost: set[Element] = set()
    gained: list[Element] = []
    for element in only_mine:
        twin = only_theirs.pop(element_sort_key(element), None)
        if twin is not None:
            both = merge_shard_copies(element, twin) or _rewritten_expiry(element, twin)
            if both is None:
                # Two values share a dot, which happens only after a restore from an old copy. Choose by content, so
                # that all replicas agree.
                both = twin if repr(twin.value) > repr(element.value) else element
            if both != element:
                lost.add(element)
                gained.append(both)
        elif right.clock.get(element.actor, 0) >= element.counter:
            lost.add(element)
    gained += [element for element in only_theirs.values() if left.clock.get(element.actor, 0) < element.counter]
    if not gained and not lost:
        return mine
    merged = tuple(sorted([element for element in mine if element not in lost] + gained, key=element_sort_key))
    return theirs if merged == theirs else merged


def _rewritten_expiry(element: Element, twin: Element) -> Element | None:
    """Choose between two copies of a TTL element that have the same dot. Returns None for other elements. Changing the
    bucket's `conflicts` can rewrite such an element, and the rewritten copy wins (`values.conversion_rules`)."""
    one, other = element.value, twin.value
    if not isinstance(one, Expiry) or not isinstance(other, Expiry):
        return None
    return twin if (twin.time, _expiry_sort_key(other)) > (element.time, _expiry_sort_key(one)) else element


def _expiry_sort_key(expiry: Expiry) -> tuple[bool, int, int, bool, bool]:
    return (not expiry.expiry_ms, expiry.expiry_ms, -expiry.since, expiry.own, expiry.keeps_expired)


def differences(mine: Elements, theirs: Elements) -> tuple[list[Element], list[Element]]:
    """The elements that only `mine` has, and those that only `theirs` has, in order.

    Two versions of a large collection differ in few elements, so whole blocks are compared first.
    """
    only_mine: list[Element] = []
    only_theirs: list[Element] = []
    at = at_theirs = 0
    size = _BLOCK_ELEMENTS
    while at < len(mine) and at_theirs < len(theirs):
        block = mine[at : at + size]
        if block == theirs[at_theirs : at_theirs + size]:
            at += len(block)
            at_theirs += len(block)
            size = min(4 * size, _BLOCK_ELEMENTS)
        elif size > 1:
            size //= 4
        else:
            place, their_place = element_sort_key(mine[at]), element_sort_key(theirs[at_theirs])
            if place <= their_place:
                only_mine.append(mine[at])
                at += 1
            if their_place <= place:
                only_theirs.append(theirs[at_theirs])
                at_theirs += 1
    return only_mine + list(mine[at:]), only_theirs + list(theirs[at_theirs:])


def element_sort_key(element: Element) -> tuple[bytes, Actor, int]:
    """The sort key of an element, which is unique within a record."""
    return (element.name, element.actor, element.counter)


def unseen_elements(elements: Elements, seen: VersionVector) -> Elements:
    """The elements that survive a put whose context has the clock `seen`: those that it does not cover. Elements that
    only record a counter's reset (`values.crdt.sums`) never survive."""
    if not elements:
        return elements
    return tuple(
        [
            element
            for element in elements
            if end_of_block(seen.get(element.actor, 0)) < element.counter and element.name[:1] != OBSERVED_RESET
        ]
    )


def clock_excluding(elements: Sequence[Element | Sibling], clock: VersionVector) -> VersionVector:
    """Lower `clock` so that it covers none of the writes that created `elements`, and return the result."""
    lowered = dict(clock)
    for element in elements:
        before = end_of_block(element.counter) - COUNTERS_PER_PUT
        if before < lowered.get(element.actor, 0):
            lowered[element.actor] = before
    return {actor: counter for actor, counter in lowered.items() if counter}
