"""The replies of two coordinators that make the same change concurrently, and then learn of each other's."""

from __future__ import annotations

import pytest

from quorate.base.hyperloglog import registers_of
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Record
from quorate.values.crdt.missed_writes import FirstEvent, replies_of
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import ASSIGN, RAISE, Change
from quorate.values.elements.elements import HYPERLOGLOG, SET
from quorate.values.versions.algebra import sync
from quorate.values.versions.write_rules import Rules

RULES = Rules()
CHANGES = [Change(ASSIGN, SET + b"a"), Change(RAISE, HYPERLOGLOG, registers_of([b"a"]))]


def event(member: int, now_ms: int, change: Change, known: Record | None = None) -> FirstEvent:
    write = ElementWrite(known, member << 48, now_ms << LOGICAL_BITS, now_ms, RULES)
    replies = replies_of(write, [(change,)])
    return FirstEvent(write, known or Record({}, []), write.result(), replies)


def keeps_its_reply(own: FirstEvent, other: FirstEvent, change: Change) -> bool:
    second = ElementWrite(sync(own.sent, other.sent), own.dot[0], 9_005 << LOGICAL_BITS, 1_005, RULES)
    return own.complete(second, [(change,)], [other.sent], RULES) == own.replies


@pytest.mark.parametrize("change", CHANGES)
def test_only_the_earlier_of_two_concurrent_adds_reports_the_element_as_new(change: Change) -> None:
    early, late = event(1, 1_000, change), event(2, 1_001, change)
    early.rivals, late.rivals = [2], [1]
    assert keeps_its_reply(early, late, change)
    assert not keeps_its_reply(late, early, change)


@pytest.mark.parametrize("change", CHANGES)
def test_a_missed_write_from_the_same_region_is_ordered_before_the_current_write(change: Change) -> None:
    assert not keeps_its_reply(event(1, 1_000, change), event(2, 1_001, change), change)


@pytest.mark.parametrize("later_ms", [1_001, 9_000])
def test_a_missed_write_that_has_seen_the_current_write_is_ordered_after_it(later_ms: int) -> None:
    own = event(1, 1_000, CHANGES[0])
    assert keeps_its_reply(own, event(2, later_ms, CHANGES[0], own.sent), CHANGES[0])
