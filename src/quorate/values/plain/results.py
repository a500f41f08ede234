"""Turns a record into what clients see: the result of a get, or the context after a write."""

from msgspec.structs import replace

from quorate.dynamo.requests import Collection, GetResult
from quorate.dynamo.versions.kinds import has_blind_flag, kind_of, with_blind_flag
from quorate.dynamo.versions.record import Context, Element, Record
from quorate.storage.element_types import Expiry
from quorate.values.crdt.sums import (
    consensus_totals_in,
    effective_resets,
    totals_in,
    without_reset_increments,
)
from quorate.values.elements.changes import UNKNOWN_CREATION_TIME
from quorate.values.elements.elements import (
    COUNTER,
    EXPIRY,
    LATEST,
    OBSERVED_RESET,
    elements_of_type,
    latest_time,
    shown_type,
    with_counter,
)
from quorate.values.expiry.fields import summary_of
from quorate.values.expiry.key_epochs import key_epoch_of
from quorate.values.pages.layout import hidden_before, paged_in
from quorate.values.versions.algebra import live_siblings
from quorate.values.versions.contexts import client_context, context_of, with_expiry_of, with_shown


def get_result(record: Record | None, name: int, now_ms: int, shows: bool = False) -> GetResult:
    """Build the result of a get of `record`. `name` is the key's hash. If `shows` is set, the context lists the
    siblings that the client receives."""
    if record is None:
        return GetResult(Context({}, 0, name), [])
    if not record.elements:
        live = live_siblings(record, now_ms)
        if not shows:
            return GetResult(with_expiry_of(context_of(record, name), live), live)
        context = client_context(record, name)
        return GetResult(context if live and len(record.siblings) == 1 else with_expiry_of(context, live), live)
    found = key_epoch_of(record, now_ms)
    marks = effective_resets(record.elements, found.since)
    elements = without_reset_increments(found.elements, marks)
    shown, kind = shown_type(found.siblings, elements), kind_of(found.expiry_ms, found.own)
    if shown not in (b"", COUNTER):
        collection = Collection(elements_of_type(elements, shown), found.expiry_ms, latest_time(record.elements), kind)
        if collection.is_paged:
            collection = replace(collection, hidden_before=hidden_before(record, now_ms), marks=tuple(marks.values()))
            found.hides_fields = 0 < summary_of(paged_in(collection.elements[0]))[1] <= now_ms
        if found.hides_fields:
            collection = replace(collection, fields_expired_ms=now_ms)
        context = context_with_totals(record, name, shows)
        if found.own:
            context = replace(context, own_expiry_ms=found.expiry_ms)
        return GetResult(context, [], collection)
    siblings = with_counter(found.siblings, elements)
    if found.since or siblings is not found.siblings or found.expiry_ms:
        # Only siblings need the flag (`values.versions.conflicts`).
        blind = with_blind_flag(kind) if len(siblings) > 1 else kind
        siblings = [
            replace(one, kind=blind if has_blind_flag(one.kind) else kind, expiry_ms=found.expiry_ms)
            for one in siblings
        ]
    return GetResult(with_expiry_of(context_with_totals(record, name, shows), siblings), siblings)


def context_with_totals(record: Record, name: int, shows: bool) -> Context:
    """The context of `record`, including each actor's total in a counter (`values.crdt.sums`)."""
    marks = totals_in(record.elements) if shows else consensus_totals_in(record.elements)
    if record.elements and not record.siblings:
        return Context(record.clock, latest_time(record.elements), name, (), marks, () if shows else None)
    context = replace(context_of(record, name), marks=marks)
    return with_shown(context, record.siblings) if shows else context


def written_context(record: Record | None, name: int) -> Context:
    """The context to return after a write to a counter or collection. It includes each actor's total only for a
    counter."""
    if record is None:
        return context_of(record, name)
    is_counter = bool(record.elements) and record.elements[-1].name <= COUNTER
    return context_with_totals(record, name, True) if is_counter else client_context(record, name)


def record_of(found: GetResult) -> Record | None:
    """Build a record from the result of a get, with the same values and TTL."""
    clock, collection = found.context.clock, found.collection
    if collection is None:
        return Record(clock, found.siblings[-1:]) if found.siblings else None
    own = found.own_expiry_ms >= 0
    since = collection.hidden_before or UNKNOWN_CREATION_TIME
    lifetime = Expiry(since, collection.expiry_ms, own, bool(collection.hidden_before))
    names = (LATEST, EXPIRY) if own else (LATEST,)
    first = collection.elements[0]
    heads = tuple([Element(name, first.actor, first.counter, collection.time, lifetime) for name in names])
    marks = [
        Element(OBSERVED_RESET + place.to_bytes(4, "big"), *heads[0].dot, collection.time, replace(mark, reset=True))
        for place, mark in enumerate(collection.marks)
    ]
    return Record(clock, [], (heads[0], *marks, *heads[1:]) + collection.elements)  # noqa: RUF005
