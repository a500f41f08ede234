"""Changing a decoded ("open") value in memory gives the same records, replies and reads as the general write path."""

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.failure import Failure
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.values.collections.members import Members
from quorate.values.consensus.next_values import ConsensusValue
from quorate.values.elements.changes import (
    ADD,
    ASSIGN,
    DELETE,
    IF_ABSENT,
    IF_GREATER,
    IF_LESS,
    IF_PRESENT,
    POP,
    REMOVE,
    Change,
)
from quorate.values.elements.elements import COUNTER, EXPIRY, HASH, LIST, SET, SORTED_SET, STREAM, encode_score, values
from quorate.values.expiry.fields import assignment, assignments
from quorate.values.pages import layout
from quorate.values.pages.incremental_write import IncrementalWrite
from quorate.values.pages.page_set import PageSet
from quorate.values.plain.results import get_result
from quorate.values.request_parts import changes_of
from quorate.values.requests import ChangeElements, PutRequest
from quorate.values.versions.contexts import context_of
from tests.support.project.sampling import examples

ACTIONS = [
    *["assign", "remove", "pop", "fill", "empty", "mix"] * 2,
    *["add", "add", "ttl", "if", "count"] * 2,
    "field ttl",
    "delete",
    "set",
    "other",
]
steps = st.lists(
    st.tuples(st.sampled_from(ACTIONS), st.lists(st.integers(0, 15), min_size=1, max_size=4), st.integers(0, 3)),
    min_size=10,
    max_size=30,
)
kinds = st.sampled_from([HASH, LIST, SET, SORTED_SET, STREAM])


def request_of(kind, action, members, amount, now_ms):
    value = {SET: None, SORTED_SET: encode_score([0.0, -0.0, 1.5, 2][amount])}.get(
        kind, b"1" * (300 if amount > 2 else amount)
    )
    names = [kind + b"%d" % member for member in members]
    many = [kind + b"%d" % member for member in range(members[0], 24)]
    conditions = [IF_ABSENT, IF_PRESENT, IF_GREATER, IF_LESS, IF_PRESENT | IF_LESS]
    condition = conditions[members[-1] % (5 if kind == SORTED_SET else 2)]
    changes = {
        "remove": [Change(REMOVE, name) for name in names],
        "pop": [Change(POP, name) for name in names],
        "fill": [Change(ASSIGN, name, value) for name in many],
        "empty": [Change(REMOVE, name) for name in many],
        "mix": [Change(REMOVE, name) if at % 2 else Change(ASSIGN, name, value) for at, name in enumerate(names * 3)],
        "add": [Change(ADD, names[0], [0, 1, 0.5, 3][amount] if kind == HASH else value)]
        * (kind in (HASH, SORTED_SET)),
        "count": [Change(ADD, COUNTER, [1, -7, 0.25, 1 << 62][amount])] * (kind == HASH),
        "if": [Change(ASSIGN, name, value, condition) for name in names],
        "ttl": [Change(ASSIGN, EXPIRY, [-1, 0, now_ms + 2, now_ms + 50][amount])],
        "field ttl": [assignment(names[0], b"v", now_ms + 1 + 3 * amount)] * (kind == HASH),
        "delete": DELETE,
        "other": [Change(ASSIGN, SET + b"1")],
    }.get(action) or [Change(ASSIGN, name, value) for name in names]
    return PutRequest(b"b", b"k", b"text") if action == "set" else ChangeElements(b"b", b"k", tuple(changes))


def make_consensus_value(record, pages, now_ms, ttl_ms):
    def next_event(record):
        return make_actor(1 + now_ms // 8 % 2, 1), max(now_ms << LOGICAL_BITS, context_of(record).time + 1)

    return ConsensusValue(next_event, SimpleNamespace(wall_ms=lambda: now_ms), b"k", record, ttl_ms, pages, 6)


@pytest.mark.extended
@examples(60)
@given(kinds, steps, st.sampled_from([0, 0, 3, 1_000]))
def test_the_in_memory_fast_path_writes_the_same_record_as_the_general_write_path(kind, steps, ttl_ms):
    record, pages = None, PageSet()
    for now_ms, step in enumerate(steps, 1_000):
        request = request_of(kind, *step, now_ms)
        fast, general = (
            make_consensus_value(record, pages, now_ms, ttl_ms),
            make_consensus_value(record, pages, now_ms, ttl_ms),
        )
        result = fast.apply(request)
        # This placeholder matches no write, but its presence turns the fast path off.
        pages.incremental = IncrementalWrite(None, (), (0, 0, 0), True)
        assert (result, fast.record, fast.dot) == (general.apply(request), general.record, general.dot)
        record, pages.incremental = fast.record, None


@examples(40)
@given(kinds, steps)
def test_batched_in_memory_changes_give_the_same_value_as_changes_written_one_by_one(kind, steps):
    pages = PageSet()
    single = make_consensus_value(None, pages, 1_000, 0)
    opened = single.opened()
    for step in steps:
        request = request_of(kind, *step, 1_000)
        result = single.apply(request)
        outcomes = []
        changes = changes_of(request)
        after = opened.after(changes, outcomes) if opened is not None and changes else None
        opened = after or single.opened()
        if opened is None:
            continue
        assert after is None or (not isinstance(result, Failure) and tuple(outcomes) == result.outcomes)
        expected = shown(pages, single.record)
        assert (bool(opened.kind), opened.own_expiry_ms) == expected[:2]
        if opened.kind:
            assert shown(pages, opened.record(6)) == expected
        if opened.kind == COUNTER:
            continue
        found = get_result(single.record and layout.unpaged(pages, single.record), 0, 1_000)
        stored, begin = Members(found.collection.elements if found.collection else ()), step[1][0]
        members = opened.members
        assert len(members) == len(stored)
        for span in ((0, 99), (0, 1), (begin, begin + 3), (max(0, len(stored) - 1), 99)):
            assert values(members.slice(*span)) == values(stored.slice(*span))
        names = [kind + b"%d" % member for member in step[1]]
        assert list(map(members.index, names)) == list(map(stored.index, names))
        assert list(map(values, members.all_named(names))) == list(map(values, stored.all_named(names)))


def shown(pages, record):
    found = get_result(record and layout.unpaged(pages, record), 0, 1_000)
    value = list(assignments(found.collection.elements)) if found.collection else [one.value for one in found.siblings]
    return found.found, found.own_expiry_ms, value
