"""Examples of the record algebra, and the guarantees of each function."""

import pytest

from quorate.base.limits import ENDED_MAX
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.dotted_version_vectors import winner
from quorate.dynamo.versions.record import EMPTY_CONTEXT, TOMBSTONE, VALUE, Context, Record, Sibling
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT
from quorate.values.versions.algebra import live_siblings, resolve_last_write_wins, sync, update
from quorate.values.versions.attempts import has_ended, has_operation
from quorate.values.versions.contexts import context_after, context_of, with_all_attempts
from quorate_testing.sim.observers.record_invariants import check

A, B = make_actor(1, 1), make_actor(2, 1)


def put(record: Record | None, context: Context, actor: int, time: int, operation: int = 0) -> Record:
    return update(record, context, actor, time, b"%d" % time, "", VALUE, 0, operation)


def test_the_first_put_of_a_key_gets_version_counter_1() -> None:
    record = update(None, EMPTY_CONTEXT, A, 10, b"v", "text/plain", VALUE, 99, 7)
    assert record == Record({A: 1}, [Sibling(A, 1, 10, b"v", "text/plain", VALUE, 99, 7)])
    assert context_of(record) == Context({A: 1}, 10)


def test_an_absent_key_has_the_empty_context() -> None:
    assert context_of(None) == EMPTY_CONTEXT


def test_a_put_replaces_what_its_context_covers_and_nothing_else() -> None:
    first = put(None, EMPTY_CONTEXT, A, 10)
    second = put(first, EMPTY_CONTEXT, B, 11)
    assert [sibling.dot for sibling in second.siblings] == [(A, 1), (B, 1)]
    third = put(second, context_of(first), A, 12)
    assert [sibling.dot for sibling in third.siblings] == [(A, COUNTERS_PER_PUT + 1), (B, 1)]
    fourth = put(third, context_of(third), B, 13)
    assert [sibling.dot for sibling in fourth.siblings] == [(B, COUNTERS_PER_PUT + 1)]
    for record in (first, second, third, fourth):
        check(record)


def test_the_context_of_a_put_covers_the_put_and_what_its_writer_had_seen() -> None:
    first = put(put(None, EMPTY_CONTEXT, B, 9), EMPTY_CONTEXT, A, 10)
    assert [sibling.dot for sibling in first.siblings] == [(A, 1), (B, 1)]
    assert context_after(first, {B: 1}, first.siblings[0], 0).clock == {A: 1, B: 1}
    assert context_after(first, {}, first.siblings[0], 0).clock == {A: 1}


def test_a_context_covers_both_replication_rounds_of_a_put() -> None:
    """The new put gets a later timestamp than the rewrite, because an event is only ever replaced by a later one."""
    gone_on = Record({B: 2}, [Sibling(B, 2, 20, b"20")])
    record = put(gone_on, Context({B: 1}, 5), A, 11)
    assert record == Record({A: 1, B: 2}, [Sibling(A, 1, 21, b"11")])


def test_a_put_keeps_context_entries_that_its_coordinator_has_not_seen() -> None:
    record = put(put(None, EMPTY_CONTEXT, B, 5), Context({A: COUNTERS_PER_PUT, B: 1}, 20), A, 21)
    assert record == Record({A: COUNTERS_PER_PUT + 1, B: 1}, [Sibling(A, COUNTERS_PER_PUT + 1, 21, b"21")])


def test_a_put_does_not_modify_its_arguments() -> None:
    first = put(None, EMPTY_CONTEXT, A, 10)
    context = context_of(first)
    put(first, context, A, 11)
    put(first, EMPTY_CONTEXT, B, 11)
    assert first == put(None, EMPTY_CONTEXT, A, 10)
    assert context == Context({A: 1}, 10)


def test_a_put_that_is_not_later_than_its_context_raises_an_assertion() -> None:
    with pytest.raises(AssertionError):
        put(None, Context({A: 1}, 10), B, 10)


def test_a_put_is_timestamped_after_the_replaced_value_despite_a_wrong_context_time() -> None:
    first = put(None, EMPTY_CONTEXT, A, 100)
    second = put(first, Context({A: 1}, 3), B, 4)
    assert [sibling.time for sibling in second.siblings] == [101]


def test_merging_two_records_returns_the_one_that_already_contains_the_other() -> None:
    first = put(None, EMPTY_CONTEXT, A, 10)
    second = put(first, context_of(first), B, 11)
    blind = put(first, EMPTY_CONTEXT, B, 11)
    assert sync(first, second) is second
    assert sync(second, first) is second
    assert sync(first, blind) is blind
    assert sync(blind, first) is blind
    twin = Record(dict(first.clock), list(first.siblings))
    assert sync(first, twin) is first
    assert sync(twin, first) is twin


def test_a_merge_of_equal_clocks_drops_a_sibling_that_one_side_removed() -> None:
    """One last-write-wins replica dropped A's event, and another overwrote B's. Both events are gone after the
    merge."""
    both = put(put(None, EMPTY_CONTEXT, A, 10), EMPTY_CONTEXT, B, 11)
    pruned = resolve_last_write_wins(both)
    assert pruned.clock == both.clock
    assert sync(both, pruned) is pruned
    assert sync(pruned, both) is pruned


def test_a_tombstone_is_stored_but_not_returned() -> None:
    value = put(None, EMPTY_CONTEXT, A, 10)
    deleted = update(value, context_of(value), A, 11, b"", "", TOMBSTONE, 0, 0)
    assert live_siblings(deleted, 0) == []
    assert context_of(deleted) == Context({A: COUNTERS_PER_PUT + 1}, 11)


def test_an_expired_value_is_hidden_from_its_expiry_time_on() -> None:
    record = update(None, EMPTY_CONTEXT, A, 10, b"v", "", VALUE, 1_000, 0)
    assert live_siblings(record, 999) == record.siblings
    assert live_siblings(record, 1_000) == []


def test_a_write_that_was_retried_at_another_node_is_shown_once() -> None:
    once = put(None, EMPTY_CONTEXT, B, 10, operation=77)
    again = put(put(once, EMPTY_CONTEXT, A, 11, operation=77), EMPTY_CONTEXT, A, 12)
    assert [sibling.dot for sibling in again.siblings] == [(A, 1), (A, COUNTERS_PER_PUT + 1), (B, 1)]
    assert [sibling.dot for sibling in live_siblings(again, 0)] == [(B, 1), (A, COUNTERS_PER_PUT + 1)], (
        "the oldest first"
    )


def test_a_context_that_covers_one_attempt_of_a_write_covers_them_all() -> None:
    first = put(None, EMPTY_CONTEXT, A, 10, operation=77)
    record = put(put(first, EMPTY_CONTEXT, B, 11, operation=77), EMPTY_CONTEXT, make_actor(3, 1), 12)
    seen = Context({A: 1}, 10)
    assert with_all_attempts(record, seen) == Context({A: 1, B: 1}, 10)
    assert context_after(record, {}, record.siblings[0], 0).clock == {A: 1, B: 1}


def test_writes_without_an_operation_id_are_never_mistaken_for_one_write() -> None:
    record = put(put(None, EMPTY_CONTEXT, A, 10), EMPTY_CONTEXT, B, 10)
    assert len(live_siblings(record, 0)) == 2
    seen = Context({A: 1}, 10)
    assert with_all_attempts(record, seen) is seen
    assert context_after(record, {}, record.siblings[0], 0).clock == {A: 1}


def test_last_write_wins_picks_the_latest_timestamp_and_breaks_ties_by_version() -> None:
    early, late, tied = Sibling(B, 9, 10, b""), Sibling(A, 1, 11, b""), Sibling(A, 2, 11, b"")
    assert winner([early]) is early
    assert winner([early, late]) is late
    assert winner([late, tied, early]) is tied
    assert winner([tied, early, late]) is tied


def test_last_write_wins_keeps_the_version_vector_and_the_winning_sibling() -> None:
    record = put(put(None, EMPTY_CONTEXT, A, 12), EMPTY_CONTEXT, B, 11)
    resolved = resolve_last_write_wins(record)
    assert resolved == Record({A: 1, B: 1}, [Sibling(A, 1, 12, b"12")])
    assert resolve_last_write_wins(resolved) is resolved


def test_an_operation_is_found_by_its_id_and_id_zero_matches_none() -> None:
    record = put(put(None, EMPTY_CONTEXT, A, 10, operation=5), EMPTY_CONTEXT, B, 11)
    found = has_operation(record, 5)
    assert found is not None and found.dot == (A, 1)
    assert has_operation(record, 6) is None
    assert has_operation(record, 0) is None


def test_a_delete_lists_all_replaced_operation_ids_and_a_put_only_those_of_retried_writes() -> None:
    value = put(None, EMPTY_CONTEXT, A, 10, operation=7)
    assert put(value, context_of(value), A, 11).siblings[0].ended == ()
    deleted = update(value, context_of(value), A, 11, b"", "", TOMBSTONE, 0, 8)
    assert (deleted.siblings[0].ended, deleted.siblings[0].deleted) == ((), (7,))
    assert has_ended(deleted, 7) and not has_ended(deleted, 8)
    retried = update(deleted, context_of(deleted), A, 12, b"", "", VALUE, 0, 9, True)
    assert retried.siblings[0].ended == (9,)
    assert not has_ended(retried, 9), "it stands itself"
    after = put(retried, context_of(retried), A, 13, operation=10)
    assert after.siblings[0].ended == (9,) and context_of(after).ended == (9,)
    elsewhere = put(put(None, EMPTY_CONTEXT, B, 9, operation=9), context_of(after), B, 14)
    assert [sibling.time for sibling in elsewhere.siblings] == [9, 14], "here nobody has said who has ended"


def test_a_write_remembers_the_ids_of_the_latest_operations_that_it_replaced() -> None:
    record = None
    for operation in range(1, ENDED_MAX + 3):
        record = update(record, context_of(record), A, operation, b"", "", VALUE, 0, operation, True)
    assert record is not None
    assert record.siblings[0].ended == tuple(range(3, ENDED_MAX + 3))
