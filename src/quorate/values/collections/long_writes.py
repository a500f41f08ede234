"""Computes a write of many members in steps, between which the node serves other requests.

Each step is an ordinary write of some members, on the result of the previous step. All steps use the same dot and time,
so they form one write. Readers see nothing until the request itself runs and stores the precomputed result
(`IncrementalWrite`).
"""

import heapq
from collections.abc import Generator, Iterator
from functools import partial
from itertools import islice
from typing import Final

from quorate.base.errors import CallerError, WrongType
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.record_types import Record
from quorate.dynamo.versions.version_vectors import descends, join
from quorate.values.collections.merge import merge_from_common_base
from quorate.values.collections.partial_records import RecordWrite
from quorate.values.crdt.sums import reset_elements
from quorate.values.crdt.taken_versions import returns_or_moves_data, versions_removed
from quorate.values.elements.changes import (
    ADD,
    ASSIGN,
    ASSIGN_EXPIRING,
    CLEAR,
    GUARDS,
    POP,
    REMOVE,
    REMOVE_SEEN,
    REQUIRE_CONTINUED,
    RESCORE,
    WITHDRAW,
    Change,
    guards_whole_key,
)
from quorate.values.elements.elements import EXPIRY, SORTED_SET
from quorate.values.expiry.key_epochs import is_replaced_after
from quorate.values.pages import layout
from quorate.values.pages.incremental_write import IncrementalWrite
from quorate.values.pages.long_edits import LongEdit, scattered_per_step
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_set import PageSet
from quorate.values.versions.algebra import resolve_last_write_wins
from quorate.values.versions.write_rules import WriteRules

_DIVISIBLE_ACTIONS: Final = (ASSIGN, ASSIGN_EXPIRING, ADD, RESCORE, REMOVE, POP, REMOVE_SEEN, WITHDRAW)
_REMOVAL_ACTIONS: Final = (REMOVE, POP, REMOVE_SEEN, WITHDRAW)
_SORTED_PER_STEP: Final = 4_096
_RESETS_PER_CHUNK: Final = 2_048
"""Each step must copy all of the key's counter resets (`values.crdt.sums`). To amortise that cost, a step handles one
extra chunk of members for each multiple of this number of resets."""

Steps = Iterator[list[bytes]]
"""A computation in steps. Each step yields the ids of the root pages that the next step still needs."""


def precompute_in_steps(
    pages: PageSet, record: Record | None, incremental: IncrementalWrite, rules: WriteRules, fanout: int
) -> Steps:
    """Compute the write `incremental` in steps, or do nothing if it cannot be divided. May raise `PagesMissing`."""
    if not fanout:
        return
    roots = [] if record is None else layout.roots_of(record.elements)
    chunks = yield from _divide_changes(incremental.changes, scattered_per_step(fanout), roots)
    base_clock = clock = {} if record is None else record.clock
    outcomes: list[Outcome] = [None] * len(incremental.changes)
    order = LongEdit(pages, None, fanout)
    result: Record | None = None
    incremental.spans = []
    while chunks is not None and (places := _next_change_indexes(chunks, record)):
        changes = tuple([incremental.changes[place] for place in places])
        if pages.upcoming is not None and record is not None:
            roots = layout.roots_of(record.elements)
            pages.upcoming = {root: [change.name for change in changes] for root in roots}
            yield roots
        try:
            replies, written = order.postponing(
                partial(_write_chunk, pages, record, changes, incremental, rules, fanout)
            )
        except CallerError as error:
            # Earlier steps may have uncovered a hidden value of another type, and so caused a false `WrongType`. In
            # that case, discard the result, so that the write runs again without steps.
            incremental.outcomes = None if result is not None and isinstance(error, WrongType) else error
            return
        for place, outcome in zip(places, replies, strict=True):
            outcomes[place] = outcome
        if written is not None:  # Keep the old clock, so that the next step gets the same dot.
            result, clock = written, join(clock, written.clock)
            record = Record(base_clock, written.siblings, written.elements)
        yield [] if record is None else layout.roots_of(record.elements)
    if result is not None:
        incremental.result = yield from _apply_score_edits(order, Record(clock, result.siblings, result.elements))
    if chunks is not None:
        incremental.outcomes = outcomes


def try_rebase(
    pages: PageSet, incremental: IncrementalWrite, record: Record | None, rules: WriteRules, fanout: int
) -> bool:
    """Rebase a finished incremental write onto `record`, which has merged concurrent writes since.

    Returns False if those writes have changed too much, have used the same dot, or have replaced the collection.
    """
    base, actor = incremental.base or Record({}, []), incremental.event[0]
    if record is None or incremental.outcomes is None or not descends(record.clock, base.clock):
        return False
    if record.clock.get(actor) != base.clock.get(actor):
        return False
    first = incremental.changes[0]
    if guards_whole_key(first):
        return False
    if first.action == REQUIRE_CONTINUED and isinstance(first.value, int) and is_replaced_after(record, first.value):
        return False
    if incremental.result is not None:
        try:
            merged = merge_from_common_base(pages, record, incremental.result, base, fanout)
        except PagesMissing:
            return False
        if merged is None:
            return False
        incremental.result = resolve_last_write_wins(merged, True) if rules.last_write_wins else merged
    incremental.base = record
    return True


def _next_change_indexes(chunks: Iterator[list[int]], record: Record | None) -> list[int]:
    resets = 0 if record is None else len(reset_elements(record.elements))
    return [place for chunk in islice(chunks, 1 + resets // _RESETS_PER_CHUNK) for place in chunk]


def _write_chunk(
    pages: PageSet,
    record: Record | None,
    changes: tuple[Change, ...],
    incremental: IncrementalWrite,
    rules: WriteRules,
    fanout: int,
) -> tuple[list[Outcome], Record | None]:
    """Run one step. Returns its outcomes, and the new record if anything has changed."""
    write = RecordWrite(pages, record, changes, incremental.event, rules, fanout)
    outcomes = write.elements.apply(changes)
    result = write.result() if write.elements.changed else None
    if not rules.linear and returns_or_moves_data(incremental.changes):
        incremental.spans += versions_removed(write.elements.event, changes, outcomes)
    return outcomes, result


def _apply_score_edits(order: LongEdit, record: Record) -> Generator[list[bytes], None, Record]:
    """Apply the postponed edits in `order` to a sorted set's score tree, in steps, and return the updated record."""
    others = [element for element in record.elements if element.name != SORTED_SET]
    if not layout.is_paged(record) or len(others) == len(record.elements):
        return record
    order.top = next(element for element in record.elements if element.name == SORTED_SET)
    for _ in order.settle():
        yield layout.roots_of(layout.join_elements(others, [order.top]))
    return Record(record.clock, record.siblings, layout.join_elements(others, [order.top]))


def _divide_changes(
    changes: tuple[Change, ...], size: int, roots: list[bytes]
) -> Generator[list[bytes], None, Iterator[list[int]] | None]:
    """Divide `changes` into chunks of indexes, one for each step. Returns None if their order must be kept.

    Members are sorted by name, so that each page is rewritten about once. Removals come last, because a key that
    becomes empty in between loses its TTL.
    """
    begin = int(changes[0].action in GUARDS)
    begin += int(changes[begin].action == CLEAR)
    end = len(changes) - (changes[-1].name == EXPIRY)
    kind, actions = changes[begin].name[:1], dict[bytes, int]()
    runs: list[list[tuple[bool, bytes, int]]] = []
    for first in range(begin, end, _SORTED_PER_STEP):
        part = changes[first : min(end, first + _SORTED_PER_STEP)]
        for change in part:
            if change.action != actions.setdefault(change.name, change.action) or change.name[:1] != kind:
                return None
        runs.append(
            sorted([(one.action in _REMOVAL_ACTIONS, one.name, place) for place, one in enumerate(part, first)])
        )
        yield roots
    if not layout.can_be_paged(kind) or not set(actions.values()).issubset(_DIVISIBLE_ACTIONS):
        return None
    return _split_into_chunks(heapq.merge(*runs), size, list(range(begin)), list(range(end, len(changes))))


def _split_into_chunks(
    ordered: Iterator[tuple[bool, bytes, int]], size: int, first: list[int], last: list[int]
) -> Iterator[list[int]]:
    chunk = first + [place for _, _, place in islice(ordered, size)]
    while following := [place for _, _, place in islice(ordered, size)]:
        yield chunk
        chunk = following
    yield chunk + last
