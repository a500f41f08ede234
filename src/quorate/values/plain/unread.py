"""Keeps a put with a context from replacing expired values that its client has not read.

These values may still be live: another region, or the other side of a partition, may have extended their TTL.

For strings, the context names their writers (`Context.unread`), and the put lowers its clock so that it does not cover
them.

For the elements of a counter or collection, a lower clock would also spare the same writers' live elements. So
`Context.since` says when the current key epoch began. The put keeps everything older, and separates it from the new
value with a *boundary* element (`values.expiry.key_epochs`).
"""

from bisect import bisect_left

from msgspec.structs import replace

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import TOMBSTONE, Context, Dot, Record, Sibling, VersionVector
from quorate.storage.element_types import Element, Elements, Expiry
from quorate.values.crdt.sums import context_resets_in, totals_in
from quorate.values.elements.elements import (
    EXPIRY,
    LATEST,
    elements_of,
    expiry_elements,
    has_data_elements,
    value_elements,
)
from quorate.values.elements.merge import element_sort_key
from quorate.values.expiry.key_epochs import boundary_at, is_boundary, key_epoch_of
from quorate.values.expiry.late_extensions import (
    BOUNDARIES_MAX,
    expired_strings_to_keep,
    first_gap,
    limit_boundaries,
    require_room_for_elements,
    strings_that_fit,
)
from quorate.values.pages.layout import hidden_before, is_paged
from quorate.values.versions.contexts import context_after, context_of, with_shown
from quorate.values.versions.write_rules import WriteRules


def context_without_unread(context: Context, record: Record, now_ms: int, rules: WriteRules) -> Context:
    """Adjust the `context` of a read of `record`, so that a put with it does not replace the expired values."""
    if not has_data_elements(record.elements):
        unread = expired_strings_to_keep(record, now_ms, rules)
        if not unread:
            return context
        read = without_strings(record, unread).siblings
        context, end = _narrow_to_read(context, read), max([one.time for one in unread]) + 1
        is_last = all(one.counter == record.clock[one.actor] for one in unread)
        if not is_last and all(one.time >= end or one.kind == TOMBSTONE for one in read):
            # The writer of an expired string has also made later writes. Lowering the clock would spare those too, so
            # protect the expired strings by time (`since`) instead.
            return replace(context, time=max(context.time, end), since=end)
        return replace(context, unread=tuple([one.actor for one in unread]))
    found = key_epoch_of(record, now_ms)
    since, unread = found.since, strings_before(record, found.since)
    if not rules.apart_since_ms and now_ms >= (since >> LOGICAL_BITS) + rules.in_flight_max_ms:
        return context
    if not (found.expired or unread or (is_paged(record) and hidden_before(record, now_ms))):
        return context
    hidden = set(found.expired)
    totals = totals_in(tuple([element for element in record.elements if element not in hidden]))
    context = _narrow_to_read(context, without_strings(record, unread).siblings)
    return replace(context, time=max(context.time, since), marks=totals, since=since)


def _narrow_to_read(context: Context, read: list[Sibling]) -> Context:
    """Narrow `context` to the siblings in `read`, which the client was shown. This drops the ids of replaced puts
    (`ended`) that only unread siblings list, because a put that listed those ids could hide the unread siblings."""
    ended = context_of(Record(context.clock, read)).ended
    return replace(with_shown(context, read), ended=ended, own_expiry_ms=context.own_expiry_ms)


def strings_before(record: Record, since: int) -> list[Sibling]:
    return [one for one in record.siblings if one.kind != TOMBSTONE and one.time < since]


def limit_unread_to_fit(seen: Context, record: Record, new_bytes: int, now_ms: int, rules: WriteRules) -> Context:
    """Shorten the list `seen.unread` to the expired values that fit in the record beside a new value of `new_bytes`.
    Raises `CallerError` if those that must be kept do not fit."""
    unread = [
        one for one in record.siblings if one.actor in seen.unread and one.counter <= seen.clock.get(one.actor, 0)
    ]
    staying = strings_that_fit(unread, record, new_bytes, now_ms, rules)
    replaced = [one.actor for one in unread if one not in staying]
    return replace(seen, unread=tuple([actor for actor in seen.unread if actor not in replaced]))


def context_after_put(record: Record, seen: VersionVector, own: Sibling | None, name: int, since: int) -> Context:
    """The context to return from a put, with the counter resets that the next put must keep (`values.crdt.sums`).

    If the put kept expired values (`since` is not 0), the returned clock covers both them and the boundary that marks
    them as expired. Otherwise the next put would remove only the boundary, and the values would reappear.
    """
    unread = [one for one in strings_before(record, since) if one.counter <= seen.get(one.actor, 0)]
    context = context_after(without_strings(record, unread), seen, own, name)
    return replace(context, marks=context_resets_in(record.elements), since=since)


def without_strings(record: Record, strings: list[Sibling]) -> Record:
    return Record(record.clock, [one for one in record.siblings if one not in strings], record.elements)


def _key_epochs_kept(record: Record, expired: list[Element], now_ms: int, rules: WriteRules) -> list[Element]:
    """Return the elements of `expired` that a put keeps, with the boundaries between their key epochs. Raises
    `CallerError` if too many must stay.

    If there are many epochs, old ones are dropped here, because other kinds of write drop old epochs only when the key
    has expired.
    """
    times = sorted([element.time for element in expired])
    after = {
        bisect_left(times, element.time): element
        for element in expiry_elements(record.elements)
        if is_boundary(element)
    }
    boundaries = [after[count] for count in sorted(after) if count]
    if len(boundaries) <= 2 * BOUNDARIES_MAX:
        return boundaries + expired
    old_before = (now_ms - rules.in_flight_max_ms) << LOGICAL_BITS
    begin, end = first_gap([element.time for element in boundaries if element.time < old_before], rules)
    kept = [element for element in expired if not begin <= element.time < end]
    require_room_for_elements(tuple(kept))
    return limit_boundaries([element for element in boundaries if not begin <= element.time < end]) + kept


def _is_epoch_begun_since(element: Element, since: int) -> bool:
    return isinstance(element.value, Expiry) and element.value.since >= since


def with_unread(
    new: Record, old: Record, since: int, strings: list[Sibling], dot: Dot, now_ms: int, rules: WriteRules
) -> Record:
    """Add to the put's record `new` the expired values to keep: `strings`, and the elements of `old` before `since`."""
    expired = [element for element in value_elements(old.elements) if element.time < since]
    standing = set(new.elements)
    elements: Elements = tuple(
        [element for element in _key_epochs_kept(old, expired, now_ms, rules) if element not in standing]
    )
    if expired or strings:
        # Keep the expired values' `EXPIRY` elements too. Without them, a writer that has not seen that TTL would revive
        # the values.
        elements += tuple(
            [
                element
                for element in elements_of(old.elements, EXPIRY)
                if element.time < since and element not in standing
            ]
        )
        # Drop the TTL elements of the epoch that the put replaces. While the record has any elements, even expired
        # ones, that TTL would apply to the new value.
        others = (
            new.elements
            if has_data_elements(new.elements)
            else [element for element in new.elements if not _is_epoch_begun_since(element, since)]
        )
        elements = tuple(
            sorted((Element(LATEST, *dot, since, boundary_at(since)), *elements, *others), key=element_sort_key)
        )
    siblings = sorted(new.siblings + [one for one in strings if one not in new.siblings], key=lambda one: one.dot)
    return Record(new.clock, siblings, elements or new.elements)
