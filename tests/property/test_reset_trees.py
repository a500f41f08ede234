"""Reset markers in trees and in the record give the same replies and values after the same writes and merges."""

from functools import reduce
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import CallerError
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.values.collections.members import PagedMembers
from quorate.values.collections.merge import synced
from quorate.values.collections.partial_records import RecordWrite
from quorate.values.collections.reset_trees import LARGE_TREES_KEPT_MS, MANY_TREES, TREES_MAX, trees_in
from quorate.values.collections.sorted_sets import PagedSortedSet, SortedSet
from quorate.values.crdt.missed_writes import apply_requests
from quorate.values.crdt.sums import DELIVERY_MS, RESETS_KEPT_MS, observed_resets_in
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import ASSIGN, DELETE, Change
from quorate.values.elements.elements import EXPIRY, HASH, SORTED_SET, values
from quorate.values.pages import layout
from quorate.values.pages.page_set import PageSet
from quorate.values.plain.results import get_result
from quorate.values.versions.algebra import sync
from quorate.values.versions.write_rules import WriteRules
from tests.property.paged_records import (
    FANOUT,
    apply_changes,
    apply_changes_in_steps,
    changes_of,
    prepare_merge,
    replicas,
    whole_key_changes,
)
from tests.support.project.sampling import examples

members = st.lists(st.integers(0, 7), min_size=1, max_size=6)
increments = st.tuples(st.just("add"), replicas, members)
merges = st.tuples(st.just("merge"), replicas, replicas)
rounds = st.tuples(
    st.lists(increments | merges, max_size=4),
    st.one_of(
        st.tuples(st.sampled_from(["remove", "assign", "empty"]), replicas, members),
        st.tuples(st.just("reset"), replicas, whole_key_changes),
        st.tuples(st.just("expire"), replicas, st.sampled_from([0, 1_000, 5_000])),
        st.tuples(st.just("prepare"), replicas, replicas),
    ),
    st.sampled_from([0, 0, 2_000]),
)
SHARED_COUNTER_STEPS = [("add", 0, range(8)), ("merge", 1, 0), ("add", 1, range(8)), ("merge", 0, 1), ("merge", 2, 1)]


def visible_values(pages: PageSet, record: Record, now_ms: int) -> object:
    found = get_result(record, 0, now_ms)
    if found.collection is None:
        return [one.value for one in found.siblings]
    elements = found.collection.elements
    if found.collection.is_paged:
        paged = PagedMembers(pages, found.collection)
        elements = tuple(paged.each())
        assert values(elements) == [
            values(paged.named(name))[0] for name in sorted({element.name for element in elements})
        ]
        if elements[0].name[:1] == SORTED_SET:
            assert PagedSortedSet(paged).by_rank(0, 99) == SortedSet(elements).ranked
    return values(elements)


class Copies:
    """Three replicas of a key, each kept twice: with its reset markers in the record, and in trees."""

    def __init__(self) -> None:
        self.pages, self.now_ms, self._ticks = PageSet(), 1_000_000, count()
        self.plain, self.paged = [Record({}, [])] * 3, [Record({}, [])] * 3
        self.earlier = None

    def write(self, at: int, changes: tuple[Change, ...]) -> None:
        rules, before = WriteRules(apart_since_ms=1), self.paged[at]
        event = (make_actor(at + 1, 1), (self.now_ms << LOGICAL_BITS) + next(self._ticks), self.now_ms)
        model, write = (
            ElementWrite(self.plain[at], *event, rules),
            RecordWrite(self.pages, before, changes, event, rules, FANOUT),
        )
        assert repr(apply_requests(write.elements, [changes])) == repr(apply_requests(model, [changes]))
        self.plain[at], self.paged[at] = model.result(), write.result()
        if len(changes) > 8:
            self.paged[at] = apply_changes_in_steps(self.pages, before, changes, event, rules)[1]

    def merge(self, at: int, other: int) -> None:
        pages, left, right = self.pages, self.paged[at], self.paged[other]
        merged = decode_record(encode_record(synced(pages, left, right, self.earlier)))
        for pair in ((right, left), (merged, left), (right, merged)):
            assert encode_record(synced(pages, *pair)) == encode_record(merged)
        self.plain[at], self.paged[at] = sync(self.plain[at], self.plain[other]), merged

    def run_step(self, kind: bytes, step: str, at: int, argument) -> None:
        if step == "merge":
            self.merge(at, argument)
        elif step == "prepare":
            self.earlier = prepare_merge(self.pages, self.paged[at], self.paged[argument], self.earlier)
        elif step == "expire":
            self.write(at, (Change(ASSIGN, EXPIRY, argument and self.now_ms + argument),))
        else:
            self.write(at, argument if step == "reset" else changes_of(kind, step, argument, 3))
        assert visible_values(self.pages, self.paged[at], self.now_ms) == visible_values(
            self.pages, self.plain[at], self.now_ms
        )


@examples(30)
@given(st.lists(rounds, min_size=1, max_size=5), st.sampled_from([SORTED_SET, HASH]))
@pytest.mark.extended
def test_counter_resets_give_the_same_counts_with_and_without_reset_trees(history: list[tuple], kind: bytes):
    copies = Copies()
    for step in SHARED_COUNTER_STEPS:
        copies.run_step(kind, *step)
    for steps, last, wait_ms in history:
        copies.run_step(kind, *last)
        copies.now_ms += wait_ms
        for step in steps:
            copies.run_step(kind, *step)
    for at, other in ((0, 1), (2, 0), (1, 2)):
        copies.run_step(kind, "merge", at, other)


def increment_fields(pages: PageSet, record: Record, now_ms: int, numbers: range = range(8)) -> Record:
    return apply_changes(pages, record, changes_of(HASH, "add", list(numbers), 5), 1, now_ms, WriteRules())


def test_a_slow_merge_of_reset_trees_includes_a_ttl_change_made_while_it_ran():
    copies = Copies()
    for step in [*SHARED_COUNTER_STEPS, ("expire", 1, 1_000), ("add", 0, [1]), ("merge", 1, 0)]:
        copies.run_step(HASH, *step)
    copies.now_ms += 2_000
    copies.run_step(HASH, "add", 2, [1])
    copies.now_ms -= 1_999
    for step in [("prepare", 1, 2), ("expire", 1, 1_000), ("merge", 1, 2)]:
        copies.run_step(HASH, *step)


def test_reset_trees_are_kept_while_a_replica_is_away_and_a_merge_does_not_restore_dropped_ones():
    pages, late_ms = PageSet(), RESETS_KEPT_MS + 10
    deleted = apply_changes(pages, increment_fields(pages, Record({}, []), 1), DELETE, 2, 2, WriteRules())
    assign = changes_of(HASH, "assign", [0], 1)
    assert trees_in(apply_changes(pages, deleted, assign, 2, LARGE_TREES_KEPT_MS + 10, WriteRules()).elements)
    assert trees_in(apply_changes(pages, deleted, assign, 2, late_ms, WriteRules(apart_since_ms=1)).elements)
    dropped = apply_changes(pages, deleted, assign, 2, late_ms, WriteRules())
    assert not layout.is_paged(dropped)
    assert synced(pages, deleted, dropped) is dropped


def test_a_counter_reset_survives_merging_with_a_copy_that_has_no_reset_tree():
    pages = PageSet()
    before = increment_fields(pages, Record({}, []), 1)
    deleted = apply_changes(pages, before, DELETE, 2, 2, WriteRules())
    copies = [deleted, Record(deleted.clock, deleted.siblings), increment_fields(pages, before, 3, range(1))]
    assert visible_values(pages, reduce(lambda left, right: synced(pages, left, right), copies), 4) == [(b"0", b"5")]


def test_the_reset_trees_of_a_key_are_bounded_and_keep_its_record_small():
    pages, record = PageSet(), Record({}, [])
    for number in range(TREES_MAX):
        record = apply_changes(
            pages, increment_fields(pages, record, 2 * number + 1), DELETE, 2, 2 * number + 2, WriteRules()
        )
    assert len(trees_in(record.elements)) == TREES_MAX and not observed_resets_in(record.elements)
    full = increment_fields(pages, record, 1_000)
    for changes in (DELETE, (Change(ASSIGN, EXPIRY, 5_000),)):
        with pytest.raises(CallerError):
            apply_changes(pages, full, changes, 2, 1_001, WriteRules())
    removed = apply_changes(pages, full, changes_of(HASH, "remove", list(range(8)), 0), 2, 1_001, WriteRules())
    assert not observed_resets_in(removed.elements)
    assert visible_values(pages, synced(pages, removed, increment_fields(pages, full, 1_002, range(1))), 1_003) == [
        (b"0", b"5")
    ]
    assert (
        len(trees_in(apply_changes(pages, full, DELETE, 2, 2 * DELIVERY_MS, WriteRules()).elements))
        == MANY_TREES // 2 + 1
    )
