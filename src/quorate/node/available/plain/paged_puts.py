"""Coordinates a put of a whole value to a key that may hold a large, paged collection (`values.collections.puts`)."""

from collections.abc import Callable

from quorate.dynamo.store.new_versions import PreparedPut
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.actor import ACTOR_MAX
from quorate.dynamo.versions.record import (
    Context,
    Element,
    Elements,
    Record,
    VersionVector,
    decode_record,
    encode_record,
)
from quorate.dynamo.versions.version_vectors import descends, join
from quorate.replica.new_versions import FirstRound, Redo, yielding_outcome
from quorate.replica.storage import NodeStorage
from quorate.values.collections import puts, reset_trees
from quorate.values.elements.merge import clock_excluding
from quorate.values.pages import layout
from quorate.values.pages.layout import is_paged, paged_in
from quorate.values.pages.page_set import PageSet
from quorate.values.pages.selections import count_foreign_shards
from quorate.values.requests import PutRequest
from quorate.values.versions.write_rules import HEALTHY, WriteRules


class PagedPuts:
    """Applies a put to a key with a large collection. It runs `NodeVersions` on a small substitute for the key's
    record, and stores the resulting pages.
    """

    def __init__(self, storage: NodeStorage) -> None:
        self._new_versions = storage.new_versions
        self._page_store = storage.pages
        self._page_merges = storage.page_merges

    def coordinate(
        self,
        key: bytes,
        found: PreviousRecord,
        request: PutRequest,
        ttl_ms: int,
        last_write_wins: bool,
        first: FirstRound | None = None,
        rules: WriteRules = HEALTHY,
    ) -> PreparedPut:
        """Compute the put's new record, as `NodeVersions.coordinate` does. If `first` is given, it is the outcome of
        the put's first round, and this computes the second (`values.plain.second_round`). May also raise
        `StorageError`."""
        if request.shared_time or first is not None:
            unchanged = yielding_outcome(key, found, request.shared_time, first)
            if unchanged is not None:
                return unchanged
        if first is not None:
            return self._run_second_round(key, found, first, last_write_wins)
        record = found.record
        if record is None or not record.elements or not is_paged(record):
            return self._new_versions.coordinate(key, found, request, ttl_ms, last_write_wins, rules)
        return self._run_first_round(key, record, found, request, ttl_ms, last_write_wins, rules)

    def _run_first_round(
        self,
        key: bytes,
        record: Record,
        found: PreviousRecord,
        request: PutRequest,
        ttl_ms: int,
        lww: bool,
        rules: WriteRules,
    ) -> PreparedPut:
        def make(partial_record: Record) -> PreparedPut:
            return self._new_versions.coordinate(key, found.with_record(partial_record), request, ttl_ms, lww, rules)

        context = request.context
        if puts.is_done(record, request, lww):
            made = make(puts.unread(record, {} if context is None else context.clock))
            return _with_record(made, puts.with_trees_of(decode_record(made.body), record))
        replaced = puts.clock_of_replaced(record, context, lww)
        has_resets = puts.count_counter_shards(puts.trees_of(record)) or reset_trees.trees_in(record.elements)
        has_unread = context is not None and puts.unread_stand_ins(record, context.since)
        if descends(replaced, record.clock) and not has_resets and not has_unread:
            return make(record)
        return self._remove_replaced_elements(self._pages_of(key), record, found.marker, replaced, context, make)

    def _remove_replaced_elements(
        self,
        pages: PageSet,
        record: Record,
        marker: int,
        replaced: VersionVector,
        context: Context | None,
        make: Callable[[Record], PreparedPut],
    ) -> PreparedPut:
        """Remove the elements that the clock `replaced` covers. `make` runs the put on a small substitute for
        `record`."""
        since = 0 if context is None else context.since
        stored = puts.surviving_trees(pages, record, replaced, since)
        members = puts.unread_stand_ins(record, since)
        kept = stored
        if members:  # The put leaves expired members in place, so it must not reset their counters.
            record = puts.without_older(pages, record, since)
            kept = puts.surviving_trees(pages, record, replaced)
        members += puts.make_stand_ins(record, kept, replaced)
        if context is not None:
            members += puts.load_elements_for_totals(pages, record, kept, context)

        def made_by(actor: int) -> tuple[PreparedPut, Elements]:
            reset_tops = puts.trees_to_keep_as_resets(record, kept, actor)
            sums = puts.removed_shards(pages, record, replaced, actor, reset_tops)
            observed = puts.load_members_with_resets(
                pages, record, kept, sums, () if context is None else context.marks
            )
            made = make(puts.partial_record_of(record, members + sums + observed))
            return made, puts.resets_after(record, decode_record(made.body), reset_tops, replaced)

        # A put must record a reset for each counter that another actor wrote. To need fewer resets, first try to write
        # as this node's earlier actor, `marker`. That is allowed only if the put removes all of that actor's elements.
        trees = puts.trees_of(record)
        has_sums = sum([count_foreign_shards(top, marker) for top in trees]) < puts.count_counter_shards(trees)
        if has_sums and not any([writer[0] == marker for top in kept for writer in paged_in(top).writers]):  # noqa: C419
            made, resets = made_by(marker)
            if made.marker == marker and decode_record(made.body).clock.get(marker) != record.clock.get(marker):
                return self._commit_whole_record(pages, made, stored, resets)
        made, resets = made_by(ACTOR_MAX)
        return self._commit_whole_record(pages, made, stored, resets)

    def _run_second_round(
        self, key: bytes, found: PreviousRecord, first: FirstRound, last_write_wins: bool
    ) -> PreparedPut:
        """Repeat a put, to replace values that it had missed (`values.plain.second_round`)."""
        body = first.body
        told = first.told
        reset = first.reset
        versions = self._new_versions
        sent = decode_record(body)
        here = found.record or sent
        paged = [one for one in (here, sent, reset) if one is not None and is_paged(one)]
        if not paged:
            outcome = versions.second_round(key, found, body, told, last_write_wins)
            return versions.redo(key, found, outcome) if isinstance(outcome, Redo) else outcome
        pages = self._pages_of(key)
        fanout = layout.fanout_of(paged[0])
        if reset is not None:
            here = self._record_after_reset(pages, here, reset)
            sent = puts.with_members(sent, reset_trees.trees_in(sent.elements))
        record = _with_elements_in_pages(pages, here, fanout)
        sent = _with_elements_in_pages(pages, sent, fanout)
        spared = puts.trees_of(sent)
        seen = join(sent.clock, told.clock)
        replaced = clock_excluding(puts.make_stand_ins(sent, spared, {}), seen)
        kept = puts.surviving_trees(pages, record, replaced) if reset is None else puts.trees_of(record)
        members = puts.make_stand_ins(sent, spared, {sent.siblings[0].actor: sent.siblings[0].counter})
        body = encode_record(
            puts.partial_record_of(sent, members + puts.load_members_with_resets(pages, sent, spared, [], told.marks))
        )
        partial_record = puts.partial_record_of(
            record, puts.make_stand_ins(record, kept, seen) + (members if kept else [])
        )
        held = found.with_record(None if found.record is None else partial_record)
        outcome = versions.second_round(key, held, body, told, last_write_wins)
        if not isinstance(outcome, Redo):
            return self._commit_whole_record(
                pages, outcome, kept, reset_trees.synced_trees(record, sent, record.elements)
            )
        redo = outcome
        replaced = record.clock if redo.keeps is None else redo.keeps
        return self._remove_replaced_elements(
            pages, record, found.marker, replaced, None, lambda one: versions.redo(key, found.with_record(one), redo)
        )

    def _record_after_reset(self, pages: PageSet, record: Record, reset: Record) -> Record:
        """Return `record` without the members that a merge with `reset` would remove. The result keeps the counter
        resets (`reset_trees`) of both records."""
        merged = self._page_merges.synced(pages.key, record, reset)
        members = puts.trees_of(_with_elements_in_pages(pages, merged, layout.fanout_of(reset)))
        resets = reset_trees.synced_trees(record, Record({}, [], reset.elements), record.elements)
        return puts.with_members(record, (*resets, *members))

    def _pages_of(self, key: bytes) -> PageSet:
        pages = self._page_store.of(key)
        pages.selections = self._page_store.holds.selections(key)
        return pages

    def _commit_whole_record(
        self, pages: PageSet, made: PreparedPut, kept: list[Element], resets: Elements
    ) -> PreparedPut:
        record = puts.whole(pages, decode_record(made.body), kept, resets)
        self._page_store.commit(pages, record)
        return _with_record(made, record)


def _with_elements_in_pages(pages: PageSet, record: Record, fanout: int) -> Record:
    others, trees = layout.split(pages, record.elements, fanout)
    return Record(record.clock, record.siblings, layout.join_elements(others, trees.values()))


def _with_record(made: PreparedPut, record: Record) -> PreparedPut:
    return made.with_body(encode_record(record))
