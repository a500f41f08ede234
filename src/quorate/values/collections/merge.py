"""Merges two records, the *sides*, whose collections may be in trees of pages. Only pages that differ are read.

A merge of very different copies takes many steps, during which both may change. A second merge then picks up those
changes: it starts from the first one's result (`Merge`), and looks only at the members that have changed.
"""

from collections.abc import Generator, Iterable, Iterator
from itertools import chain, islice
from typing import Final, NamedTuple

from quorate.base.steps import finished
from quorate.dynamo.versions.record_types import Record, VersionVector
from quorate.storage.element_types import Element, Elements
from quorate.values.collections import reset_trees
from quorate.values.elements.merge import sync_elements
from quorate.values.pages import layout, tree
from quorate.values.pages.adoption import is_builder
from quorate.values.pages.layout import Named, elements_in, is_paged, paged_in
from quorate.values.pages.long_edits import LongEdit, scattered_per_step
from quorate.values.pages.page_set import PageSet
from quorate.values.versions.algebra import sync
from quorate.values.versions.contexts import context_of

SHORT_MERGE_STEPS: Final = 2
"""A merge with more steps than this must not run in one iteration of the event loop."""

Trees = dict[bytes, Element]
"""Maps the byte that identifies a collection's type to the element that refers to its tree (`values.pages.layout`)."""
_Changes = Iterator[tuple[Named, Named]]
"""The edits of a merge. Each step yields some members' elements before the merge, and their elements after it."""


class _Side(NamedTuple):
    clock: VersionVector
    trees: Trees
    new_resets: Elements = ()
    """The trees of counter resets (`reset_trees`) that only the other side has, and that the merge adds to this one."""

    @property
    def roots(self) -> list[bytes]:
        return [*_roots_of_trees([self.trees]), *layout.roots_of(self.new_resets)]

    def root(self, kind: bytes) -> bytes:
        return paged_in(self.trees[kind]).root if kind in self.trees else tree.EMPTY

    def members(self, kind: bytes) -> int:
        """Return the number of members in this side's tree of type `kind`."""
        return paged_in(self.trees[kind]).count if kind in self.trees else 0


class Merge(NamedTuple):
    """The result and the inputs of a finished merge. The next merge of the key can start from this result."""

    record: Record
    sides: tuple[_Side, _Side]
    trees: Trees

    @property
    def roots(self) -> list[bytes]:
        """The roots of all trees that a later merge needs."""
        return [*_roots_of_trees([self.trees]), *self.sides[0].roots, *self.sides[1].roots]


def synced(pages: PageSet, left: Record, right: Record, earlier: Merge | None = None) -> Record:
    """Merge two records in one step. If the result equals `left` or `right`, that same object is returned. Raises
    `PagesMissing`.

    The result is paged if either side is, so that copies with the same elements end up with the same bytes.
    """
    if not is_paged(left) and not is_paged(right):
        return sync(left, right)
    return finished(merge_in_steps(pages, left, right, earlier)).record


def merge_from_common_base(pages: PageSet, record: Record, result: Record, base: Record, fanout: int) -> Record | None:
    """Merge `record` and `result`, which both descend from `base`. Reads only the pages that `record` has changed.
    Returns None if that takes too many steps."""
    if not is_paged(record) and not is_paged(result):
        return sync(record, result)
    old, new = _head_and_sides(pages, base, result, fanout)[2]
    steps = merge_in_steps(pages, record, result, Merge(result, (old, new), new.trees))
    try:
        for _ in range(SHORT_MERGE_STEPS + 1):
            next(steps)
    except StopIteration as end:
        merge: Merge = end.value
        return merge.record
    return None


def merge_in_steps(
    pages: PageSet, left: Record, right: Record, earlier: Merge | None
) -> Generator[list[bytes], None, Merge]:
    """Merge two records, at least one of them paged, in steps. Each step yields the tree roots that are still in
    use."""
    fanout = min([layout.fanout_of(side) for side in (left, right) if is_paged(side)])
    head, (left_elements, right_elements), sides = _head_and_sides(pages, left, right, fanout)
    mine, theirs = sides[0].trees, sides[1].trees
    needed = [*sides[0].roots, *sides[1].roots, *layout.roots_of(reset_trees.trees_in(head.elements))]
    earlier = _reusable_merge(earlier, sides, fanout)
    trees: Trees = {}
    for kind in sorted({*mine, *theirs}):
        # Edit the tree of the side that was written last, which usually needs the fewest changes.
        base, other = sides[::-1] if context_of(left).time < context_of(right).time else sides
        top, changes = _plan_merge(pages, kind, base, other, fanout, earlier, sides)
        edit = LongEdit(pages, top, fanout)
        for _ in chain(chain.from_iterable(edit.change(*change) for change in changes), edit.settle()):
            yield [*edit.roots, *_roots_of_trees([trees]), *needed, *([] if earlier is None else earlier.roots)]
        if edit.top is not None:
            trees[kind] = edit.top
    same = [
        side
        for side, elements, own in ((left, left_elements, mine), (right, right_elements, theirs))
        if (head.clock, head.siblings, head.elements, trees) == (side.clock, side.siblings, elements, own)
    ]
    if same:
        return Merge(max(same, key=is_paged), sides, trees)
    return Merge(Record(head.clock, head.siblings, layout.join_elements(head.elements, trees.values())), sides, trees)


def _head_and_sides(
    pages: PageSet, left: Record, right: Record, fanout: int
) -> tuple[Record, tuple[Elements, Elements], tuple[_Side, _Side]]:
    """Return three things: the merge of the records without their paged members, each side's unpaged elements, and each
    side's clock and trees."""
    (left_elements, mine), (right_elements, theirs) = [
        layout.split(pages, side.elements, fanout) for side in (left, right)
    ]
    head = sync(
        Record(left.clock, left.siblings, reset_trees.without_trees(left_elements)),
        Record(right.clock, right.siblings, reset_trees.without_trees(right_elements)),
    )
    resets = reset_trees.synced_trees(left, right, head.elements)
    if resets:
        head = Record(head.clock, head.siblings, layout.join_elements(head.elements, resets))
    new = [
        tuple([element for element in resets if element not in reset_trees.trees_in(own)])
        for own in (left_elements, right_elements)
    ]
    return head, (left_elements, right_elements), (_Side(left.clock, mine, new[0]), _Side(right.clock, theirs, new[1]))


def _roots_of_trees(several: Iterable[Trees]) -> list[bytes]:
    return [root for trees in several for top in trees.values() for root in layout.roots_of((top,))]


def _reusable_merge(earlier: Merge | None, sides: tuple[_Side, _Side], fanout: int) -> Merge | None:
    """Return the `earlier` merge, with its sides ordered like `sides`, if the new merge can start from it. Otherwise
    return None.

    The earlier merge is usable if neither side has since received writes or counter resets that only the other side
    had.
    """
    if earlier is None or any(paged_in(top).fanout != fanout for top in earlier.trees.values()):
        return None
    for one, other in (earlier.sides, earlier.sides[::-1]):
        if all(
            min(now.clock.get(actor, 0), counter) == min(before.clock.get(actor, 0), counter)
            for now, before, opposite in ((sides[0], one, other), (sides[1], other, one))
            for actor, counter in opposite.clock.items()
        ) and None not in _pair_reset_tree_roots((one, other), sides):
            return earlier._replace(sides=(one, other))
    return None


def _pair_reset_tree_roots(
    before: tuple[_Side, _Side], now: tuple[_Side, _Side]
) -> list[list[tuple[bytes, bytes, bytes]] | None]:
    return [reset_trees.paired_roots(old.new_resets, new.new_resets) for old, new in zip(before, now, strict=True)]


def _plan_merge(
    pages: PageSet,
    kind: bytes,
    base: _Side,
    other: _Side,
    fanout: int,
    earlier: Merge | None,
    sides: tuple[_Side, _Side],
) -> tuple[Element | None, _Changes]:
    """Plan the merge of the collections of type `kind`. Returns the tree to start from, and the changes to apply."""
    for one, rest in ((base, other), (other, base)):
        # If the side `one` has seen all members of the side `rest`, and `rest` has seen none of `one`'s members, the
        # result is `one`'s tree.
        if _has_seen_all_members(one, rest, kind) and _has_seen_no_member(rest, one, kind):
            return one.trees.get(kind), iter(())
    if earlier is not None:
        roots = [(old.root(kind), now.root(kind)) for old, now in zip(earlier.sides, sides, strict=True)]
        roots += [
            one[1:] for resets in _pair_reset_tree_roots(earlier.sides, sides) for one in resets or () if one[0] == kind
        ]
        return earlier.trees.get(kind), _update_earlier_merge(pages, kind, earlier.trees, roots, sides, fanout)
    for one, rest in ((base, other), (other, base)):
        # If `rest` has deleted an earlier version of `one`'s tree, only the members that `one` has changed since can
        # survive. So compare `one`'s tree with that deleted version.
        removed = reset_trees.oldest_removed_root(one.new_resets, kind)
        if removed and one.members(kind) > 2 * rest.members(kind):
            roots = [(removed, one.root(kind)), (tree.EMPTY, rest.root(kind))]
            return None, _update_earlier_merge(pages, kind, {}, roots, sides, fanout)
    if kind not in base.trees:
        base, other = other, base
    top: Element | None = base.trees[kind]
    if paged_in(base.trees[kind]).fanout != fanout:
        top = layout.build_tree(pages, layout.elements_since(pages, base.trees[kind]), fanout)
    return top, _merge_differences(pages, kind, base, other, fanout)


def _has_seen_all_members(side: _Side, owner: _Side, kind: bytes) -> bool:
    """True if the clock of `side` covers every element in `owner`'s tree of type `kind`."""
    writers = paged_in(owner.trees[kind]).writers if kind in owner.trees else ()
    return all(side.clock.get(actor, 0) >= owner.clock[actor] for actor, _, _ in writers)


def _has_seen_no_member(side: _Side, owner: _Side, kind: bytes) -> bool:
    """True if `side` has certainly seen no element of `owner`'s tree of type `kind`. For a tree that was built in
    advance (`values.pages.adoption`), this checks the single dot that its elements share."""
    writers = paged_in(owner.trees[kind]).writers if kind in owner.trees else ()
    return all(side.clock.get(actor, 0) < (owner.clock[actor] if is_builder(actor) else 1) for actor, _, _ in writers)


def _merge_differences(pages: PageSet, kind: bytes, base: _Side, other: _Side, fanout: int) -> _Changes:
    pairs = tree.differences(pages, base.root(kind), other.root(kind))
    while step := list(islice(pairs, scattered_per_step(fanout))):
        before: Named = {}
        after: Named = {}
        for mine, theirs in step:
            held, offered = elements_in(mine) if mine else (), elements_in(theirs) if theirs else ()
            name = (held or offered)[0].name
            before[name], after[name] = held, _surviving_versions(held, base.clock, offered, other.clock)
        yield before, _with_resets(pages, after, base, other)


def _update_earlier_merge(
    pages: PageSet,
    kind: bytes,
    result: Trees,
    roots: list[tuple[bytes, bytes]],
    sides: tuple[_Side, _Side],
    fanout: int,
) -> _Changes:
    """Yield the changes that update an earlier merge's `result`. `roots` holds pairs of an old and a new tree. Only the
    members that differ within a pair are merged again."""
    left, right = sides
    done: set[bytes] = set()
    for old, now in roots:
        pairs = tree.differences(pages, old, now)
        while names := [row[0] for one, two in islice(pairs, scattered_per_step(fanout)) if (row := one or two)]:
            names = [name for name in names if name not in done]
            done.update(names)
            before, mine, theirs = [
                layout.look_up_elements(pages, trees[kind], names) if kind in trees else {}
                for trees in (result, left.trees, right.trees)
            ]
            after = {
                name: _surviving_versions(mine.get(name, ()), left.clock, theirs.get(name, ()), right.clock)
                for name in names
            }
            yield {name: before.get(name, ()) for name in names}, _with_resets(pages, after, left, right)


def _with_resets(pages: PageSet, merged: Named, one: _Side, other: _Side) -> Named:
    """Apply each side's counter resets (`reset_trees`) to the increments in `merged` that only the other side had."""
    merged.update(reset_trees.with_resets_applied(pages, merged, one.new_resets, other.clock))
    merged.update(reset_trees.with_resets_applied(pages, merged, other.new_resets, one.clock))
    return merged


def _surviving_versions(
    held: Elements, clock: VersionVector, offered: Elements, other_clock: VersionVector
) -> Elements:
    """Return the versions of one member that survive a merge of `held` and `offered`, given each side's clock."""
    if held and offered:
        return sync_elements(Record(clock, [], held), Record(other_clock, [], offered))
    known = other_clock if held else clock
    return tuple([element for element in held or offered if known.get(element.actor, 0) < element.counter])
