"""Puts and deletes of a whole value, on a key that holds a paged collection (`values.pages.layout`) in an
always-writable bucket.

Usually such a put replaces all members, and reads no page. Pages are read (`values.pages.selections`) if the context
covers only some members, or if the put removes counter shards, whose totals it must record (`values.crdt.sums`). The
put then runs on a small *partial record*. It holds those shards, and a few *placeholders*: dummy elements for the
members that stay.
"""

from collections.abc import Iterable, Sequence

from quorate.dynamo.versions.actor import ACTOR_MAX
from quorate.dynamo.versions.record_types import Actor, Context, Record, VersionVector
from quorate.dynamo.versions.version_vectors import covers, descends, end_of_block
from quorate.storage.element_types import Element, Elements, ObservedReset
from quorate.values.collections import reset_trees
from quorate.values.crdt.sums import CONTEXT_SUMS_MAX, may_drop_resets, observed_resets_in, require_room_for_resets
from quorate.values.elements.merge import element_sort_key
from quorate.values.pages import layout, tree
from quorate.values.pages.layout import can_be_paged, elements_in, is_paged, paged_in
from quorate.values.pages.page_set import PageSet
from quorate.values.pages.selections import Selection, count_foreign_shards, filter_tree, foreign_shards_filter
from quorate.values.plain.operations import is_only_sibling
from quorate.values.requests import PutRequest
from quorate.values.versions.attempts import has_ended, has_operation
from quorate.values.versions.contexts import context_of, with_all_attempts


def trees_of(record: Record) -> list[Element]:
    """The elements of `record` that refer to its trees of members. Empty if it is not paged."""
    return [element for element in record.elements if can_be_paged(element.name)] if is_paged(record) else []


def count_counter_shards(trees: Iterable[Element]) -> int:
    return sum([count_foreign_shards(top, ACTOR_MAX) for top in trees])


def is_done(record: Record, request: PutRequest, last_write_wins: bool) -> bool:
    """True if an earlier attempt has already applied `request` to `record`, so that this attempt must remove
    nothing."""
    if not request.operation:
        return False
    done, replaces_all = has_operation(record, request.operation), request.context is None or last_write_wins
    is_held = done is not None and (is_only_sibling(done, record) or not replaces_all)
    return is_held or has_ended(record, request.operation)


def clock_of_replaced(record: Record, context: Context | None, last_write_wins: bool) -> VersionVector:
    """Return the vector clock that covers exactly the elements that a put with this `context` removes."""
    if context is None:
        return record.clock
    return context.clock if last_write_wins else with_all_attempts(record, context).clock


def surviving_trees(pages: PageSet, record: Record, replaced: VersionVector, since: int = 0) -> list[Element]:
    """The page trees of the members that survive a put: those that the clock `replaced` does not cover, or that are
    older than `since`.

    Raises `LongSelection`, `PagesMissing`.
    """
    found = []
    for top in trees_of(record):
        writers = [actor for actor, _, _ in paged_in(top).writers]
        if top.time < since or not any(actor in replaced for actor in writers):
            found.append(top)
        elif paged_in(top).oldest < since or not descends(replaced, {actor: record.clock[actor] for actor in writers}):
            unseen = filter_tree(pages, top, Selection(seen=tuple(sorted(replaced.items())), unread_before=since))
            found += [] if unseen is None else [unseen]
    return found


def unread_stand_ins(record: Record, since: int) -> list[Element]:
    """Return one dummy element (*placeholder*) for each tree that has members older than the HLC time `since`."""
    tops = [(top, paged_in(top)) for top in trees_of(record)]
    return [
        Element(top.name + b"?", paged.writers[0][0], 1, paged.oldest) for top, paged in tops if paged.oldest < since
    ]


def without_older(pages: PageSet, record: Record, since: int) -> Record:
    """`record` without its members from before the HLC time `since`. Raises `LongSelection`, `PagesMissing`."""
    trees = [top for top in trees_of(record) if top.time >= since]
    later = [top if paged_in(top).oldest >= since else filter_tree(pages, top, Selection(since)) for top in trees]
    return with_members(record, (*reset_trees.trees_in(record.elements), *[top for top in later if top is not None]))


def trees_to_keep_as_resets(record: Record, kept: list[Element], actor: Actor) -> list[Element]:
    """Return those of the record's trees that must become reset trees (`reset_trees`) when `actor` removes all members
    except those in `kept`. A reset tree shows which increments were removed."""
    held, left = reset_trees.trees_in(record.elements), {top.name: count_foreign_shards(top, actor) for top in kept}
    removed = [(top, count_foreign_shards(top, actor) - left.get(top.name, 0)) for top in trees_of(record)]
    return [top for top, count in removed if reset_trees.becomes_reset_tree(top, count, held, record.elements)]


def resets_after(record: Record, partial_record: Record, trees: list[Element], replaced: VersionVector) -> Elements:
    """Return the trees that record counter resets (`reset_trees`) after a put: those already in `record`, plus one for
    each of the member `trees` that the put removes. `partial_record` is the put's result. Raises `CallerError`."""
    seen = {actor: end_of_block(counter) for actor, counter in replaced.items()}
    events = [one for one in partial_record.siblings if not covers(record.clock, *one.dot)]
    time = max(context_of(record).time, context_of(partial_record).time)
    new = [reset_trees.as_reset_tree(top, seen, events[0].dot, time, True) for top in trees if events]
    return reset_trees.with_new_trees(reset_trees.trees_in(record.elements), new, time + 1)


def removed_shards(
    pages: PageSet, record: Record, replaced: VersionVector, actor: Actor, beside: list[Element]
) -> list[Element]:
    """Return the counter shards that a put by `actor` removes, because the put must record their totals. The trees in
    `beside` are skipped.

    Raises `LongSelection`, `PagesMissing`, `CallerError`.
    """
    seen = None if descends(replaced, record.clock) else tuple(sorted(replaced.items()))
    elements: list[Element] = []
    for top in [top for top in trees_of(record) if top not in beside]:
        if seen is None:
            require_room_for_resets(count_foreign_shards(top, actor))
        if any(sums and other != actor and other in replaced for other, _, sums in paged_in(top).writers):
            found = filter_tree(pages, top, foreign_shards_filter(top, actor, seen))
            if found is not None:
                require_room_for_resets(count_foreign_shards(found, actor))
                elements += layout.elements_since(pages, found)
    return elements


def load_elements_for_totals(pages: PageSet, record: Record, kept: list[Element], context: Context) -> list[Element]:
    """Load the elements that `values.crdt.sums.lacks_totals` needs. That function checks that `context` has the total
    of every counter that has grown since the client's read. Raises `LongSelection`, `PagesMissing`."""
    firsts = [(top, CONTEXT_SUMS_MAX + 1) for top in trees_of(record)]
    grown = Selection(seen=tuple(sorted(context.clock.items())), grown=True)
    for top in kept:
        if count_counter_shards([top]) and (found := filter_tree(pages, top, grown)) is not None:
            firsts.append((found, len(context.marks) + 1))
    rows = [row for top, count in firsts for row in tree.between(pages, paged_in(top).root, 0, count)]
    return [element for row in rows for element in elements_in(row)]


def load_members_with_resets(
    pages: PageSet, record: Record, kept: list[Element], sums: list[Element], more: Sequence[ObservedReset]
) -> list[Element]:
    """Load the surviving members (those in the trees `kept`) that have a counter reset in `more`. If the put may drop
    resets that the record already holds, also load the members that those resets refer to."""
    resets = (
        [*more, *observed_resets_in(record.elements)] if kept and may_drop_resets(record.elements, sums, 0) else more
    )
    found = [
        layout.look_up_elements(pages, top, {observed.name for observed in resets if observed.name[:1] == top.name})
        for top in kept
    ]
    return [element for named in found for elements in named.values() for element in elements]


def make_stand_ins(record: Record, trees: Iterable[Element], seen: VersionVector) -> list[Element]:
    """Create dummy elements (*placeholders*) for the members in `trees`. For each actor that wrote members, a
    placeholder carries that actor's first dot beyond the clock `seen`.

    Without them, the context that the put returns would cover members that its client has not seen.
    """
    elements = []
    for top in trees:
        for actor, _, _ in paged_in(top).writers:
            # The returned context may cover this actor's siblings, so add a placeholder after each of them too.
            known = [seen.get(actor, 0), *[one.counter for one in record.siblings if one.actor == actor]]
            counters = [end_of_block(counter) + 1 for counter in known]
            elements += [Element(top.name, actor, one, top.time) for one in counters if one <= record.clock[actor]]
    return elements


def partial_record_of(record: Record, members: Iterable[Element]) -> Record:
    """Return `record` with `members` in place of its trees. Of two members with the same name and dot, the one listed
    last is kept."""
    places = {element_sort_key(element): element for element in members}
    return with_members(record, tuple([places[place] for place in sorted(places)]))


def unread(record: Record, seen: VersionVector) -> Record:
    """Replace all members of `record` with dummy elements, for a put that removes no member. This reads no page."""
    return partial_record_of(record, make_stand_ins(record, trees_of(record), seen)) if is_paged(record) else record


def whole(pages: PageSet, partial_record: Record, trees: list[Element], resets: Elements) -> Record:
    """Turn `partial_record` into a full record, with the members in `trees` and the reset trees `resets`. Raises
    `PagesMissing`."""
    record = with_members(partial_record, (*resets, *trees))
    is_small = trees and not resets and layout.paged_bytes(record) <= layout.fanout_of(record) * layout.ELEMENT_BYTES
    return layout.unpaged(pages, record) if is_small else record


def with_trees_of(partial_record: Record, record: Record) -> Record:
    """Return `partial_record` with the member trees and reset trees of `record` in place of its own members."""
    return with_members(partial_record, (*reset_trees.trees_in(record.elements), *trees_of(record)))


def with_members(record: Record, members: Elements) -> Record:
    """Return `record` with `members` in place of its collections and reset trees."""
    others = [element for element in reset_trees.without_trees(record.elements) if not can_be_paged(element.name)]
    return Record(record.clock, record.siblings, layout.join_elements(others, members))
