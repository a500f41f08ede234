"""Two coordinators make the same change concurrently. Once each sees the other's write, it may correct its reply."""

import pytest

from quorate.base.hyperloglog import registers_of
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Record
from quorate.values.crdt.missed_writes import UncorrectedWrite, apply_requests
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import ADDED, ASSIGN, DELETE, RAISE, Change
from quorate.values.elements.elements import HYPERLOGLOG, SET
from quorate.values.versions.algebra import sync
from quorate.values.versions.write_rules import WriteRules

RULES = WriteRules()
ADD_ELEMENT_CHANGES = [Change(ASSIGN, SET + b"a"), Change(RAISE, HYPERLOGLOG, registers_of([b"a"]))]


def make_first_event(member: int, now_ms: int, change: Change, known: Record | None = None) -> UncorrectedWrite:
    write = ElementWrite(known, member << 48, now_ms << LOGICAL_BITS, now_ms, RULES)
    replies = apply_requests(write, [(change,)])
    return UncorrectedWrite(write, known or Record({}, []), write.result(), replies)


def keeps_its_reply(own: UncorrectedWrite, other: UncorrectedWrite, change: Change) -> bool:
    second = ElementWrite(sync(own.sent, other.sent), own.dot[0], 9_005 << LOGICAL_BITS, 1_005, RULES)
    return own.complete(second, [(change,)], [other.sent], RULES) == own.replies


@pytest.mark.parametrize("change", ADD_ELEMENT_CHANGES)
def test_only_the_earlier_of_two_concurrent_adds_reports_the_element_as_new(change: Change) -> None:
    early, late = make_first_event(1, 1_000, change), make_first_event(2, 1_001, change)
    early.remote_members, late.remote_members = [2], [1]
    assert keeps_its_reply(early, late, change)
    assert not keeps_its_reply(late, early, change)


@pytest.mark.parametrize("change", ADD_ELEMENT_CHANGES)
def test_a_missed_write_from_the_same_region_is_ordered_before_the_current_write(change: Change) -> None:
    assert not keeps_its_reply(make_first_event(1, 1_000, change), make_first_event(2, 1_001, change), change)


@pytest.mark.parametrize("later_ms", [1_001, 9_000])
def test_a_missed_write_that_has_seen_the_current_write_is_ordered_after_it(later_ms: int) -> None:
    own = make_first_event(1, 1_000, ADD_ELEMENT_CHANGES[0])
    assert keeps_its_reply(own, make_first_event(2, later_ms, ADD_ELEMENT_CHANGES[0], own.sent), ADD_ELEMENT_CHANGES[0])


def test_a_write_does_not_count_its_own_copy_in_an_expired_epoch_as_an_earlier_value() -> None:
    """Member 1 is cut off, misses the DEL of an expired set, and adds a member again. One replica has both writes."""
    add, apart = ADD_ELEMENT_CHANGES[0], WriteRules(apart_since_ms=4_000)

    def write_on(known: Record | None, member: int, now_ms: int, rules: WriteRules = RULES) -> ElementWrite:
        return ElementWrite(known, member << 48, now_ms << LOGICAL_BITS, now_ms, rules)

    creation = write_on(None, 1, 1_000, WriteRules(ttl_ms=300))
    apply_requests(creation, [(add,)])
    expired = creation.result()
    deletion = write_on(expired, 2, 4_500)
    apply_requests(deletion, [DELETE])
    write = write_on(expired, 1, 5_000, apart)
    replies = apply_requests(write, [(add,)])
    own = UncorrectedWrite(write, expired, write.result(), replies)
    deleted = deletion.result()
    merged = sync(own.sent, deleted)
    assert own.complete(write_on(merged, 1, 5_005, apart), [(add,)], [deleted, merged], apart) == [(ADDED,)]
