"""A *selection* is a filtered copy of a collection's tree: the elements that have not expired, those that a put has not
seen, or the counter shards (one actor's increments of a member, `values.crdt.sums`) that a write resets.

Finding them can take a pass over the whole collection. So a node does that in steps (`replica.pages.selections`),
while the request waits. Later requests reuse the result, and look only at the members that have changed.
"""

from collections.abc import Generator, Iterator
from itertools import islice
from typing import Final, NamedTuple

from quorate.dynamo.versions.actor import ACTOR_MAX
from quorate.dynamo.versions.record_types import Actor, Dot, VersionVector
from quorate.dynamo.versions.version_vectors import end_of_block
from quorate.storage.element_types import Element, Elements, Sum
from quorate.values.elements.elements import amount_in
from quorate.values.elements.shard_resets import without_expired
from quorate.values.pages import tree
from quorate.values.pages.layout import Named, elements_in, paged_in
from quorate.values.pages.long_edits import LongEdit, scattered_per_step
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_set import PageSet, Row, Rows, Selected

_TIME_END: Final = 1 << 64
_BYTES_PER_STEP: Final = 1 << 18
BEING_FILTERED_ERROR: Final = "nothing was done yet: this write needs a pass over the whole collection; repeat it"
"""The error for a write that times out while the collection is being filtered. Filtering continues, so a retry can
succeed."""


class Selection(NamedTuple):
    """A filter on a collection's elements. By default, it selects those with since ≤ HLC time < before."""

    since: int = 0
    before: int = _TIME_END
    sums_beside: Actor = 0
    """If set to an actor, select the members that any other actor has incremented. The result has no score tree."""
    seen: tuple[Dot, ...] | None = None
    """A version vector. If set, select the elements that it does not cover. If `sums_beside` is set too, select instead
    the counter shards that it does cover."""
    grown: bool = False
    """If true, select only counter shards that may have been incremented both before and after `seen`."""
    gap: tuple[int, int] = (0, 0)
    """Leave out the elements in this range of HLC times."""
    unread_before: int = 0
    """With `seen` but no `sums_beside`: also select all elements older than this HLC time."""

    def may_match_under(self, row: Row) -> bool:
        """False if the range of times in `row` shows that none of the elements under it can be selected."""
        return row[4] >= self.since and row[3] < self.before and not (self.gap[0] <= row[3] and row[4] < self.gap[1])

    def of(self, elements: Elements) -> Elements:
        """Return those of `elements` that pass the filters on time."""
        begin, end = self.gap
        kept = [element for element in elements if element.time < self.before and not begin <= element.time < end]
        return without_expired(tuple(kept), self.since)

    def elements(self, row: Row | None, seen: VersionVector) -> Elements:
        """The selected elements of `row`. `seen` is `self.seen` as a dict."""
        elements = elements_in(row) if row is not None and self.may_match_under(row) else ()
        if self.seen is not None:
            return tuple(
                [element for element in elements if self._matches_version_filter(element, seen.get(element.actor, 0))]
            )
        if not self.sums_beside:
            return self.of(elements)
        return elements if any(map(self._is_foreign_shard, elements)) else ()

    def _is_foreign_shard(self, element: Element) -> bool:
        return element.actor != self.sums_beside and amount_in(element.value) is not None

    def _matches_version_filter(self, element: Element, counter: int) -> bool:
        """True if a selection with `seen` includes `element`. `counter` is the entry of its actor in `seen`."""
        known = end_of_block(counter)
        if element.counter <= known and element.time >= self.unread_before:
            return bool(self.sums_beside) and self._is_foreign_shard(element)
        if self.grown:
            value = element.value
            return value.run <= known if isinstance(value, Sum) else amount_in(value) is not None
        return not self.sums_beside


class LongSelection(PagesMissing):
    """Raised if an operation needs a filtered tree that takes many steps to build. The operation can be repeated once
    that tree is in `PageSet.selections`."""

    def __init__(self, pages: PageSet, top: Element, selection: Selection) -> None:
        super().__init__(pages, ())
        self.top = top
        self.selection = selection


def filter_tree(pages: PageSet, top: Element, selection: Selection) -> Element | None:
    """Filter the tree `top` by `selection`. Returns None if nothing is left. Raises `LongSelection`, `PagesMissing`."""
    earlier = (pages.selections or {}).get((top.name, selection))
    if earlier is not None and earlier[0] == top:
        return earlier[1]
    may_wait = pages.selections is not None and paged_in(top).root not in pages.made
    if not may_wait:
        earlier = None
    elif not _fits_one_step(pages, top, selection, earlier):
        raise LongSelection(pages, top, selection)
    edit = LongEdit(pages, None if earlier is None else earlier[1], paged_in(top).fanout)
    for step in filter_tree_in_steps(pages, top, selection, None if earlier is None else earlier[0], edit):
        if step is not None:
            raise step
    return edit.top


def foreign_shards_filter(top: Element, actor: Actor, seen: tuple[Dot, ...] | None = None) -> Selection:
    """Build the filter for the counter shards of all actors but `actor`. All actors without shards get an equal filter,
    so a retry under a new actor can reuse the cached result."""
    has_sums = any(sums and other == actor for other, _, sums in paged_in(top).writers)
    return Selection(sums_beside=actor if has_sums else ACTOR_MAX, seen=seen)


def count_foreign_shards(top: Element, actor: Actor) -> int:
    """The number of counter shards that actors other than `actor` have in this tree."""
    return sum([sums for other, _, sums in paged_in(top).writers if other != actor])


def _fits_one_step(pages: PageSet, top: Element, selection: Selection, earlier: Selected | None) -> bool:
    paged = paged_in(top)
    if earlier is None:
        leaves = tree.leaves(pages, paged.root, tree.EMPTY, selection.may_match_under)
        return next(islice(leaves, 1 + paged.fanout // 8, None), None) is None
    try:
        pairs = tree.differences(pages, paged_in(earlier[0]).root, paged.root)
        return next(islice(pairs, scattered_per_step(paged.fanout), None), None) is None
    except PagesMissing:
        return False  # Garbage collection has removed the earlier tree, so the trees cannot be compared.


def filter_tree_in_steps(
    pages: PageSet, top: Element, selection: Selection, source: Element | None, edit: LongEdit
) -> Generator[PagesMissing | None]:
    """Filter the tree `top` into `edit`, in steps. If `source` is an older version of the tree, `edit` must hold its
    filtered copy, and only the differences are read.

    A step that lacks pages yields the error, and is then repeated.
    """
    after, seen = tree.EMPTY, dict(selection.seen or ())
    is_cold = pages.is_cold
    while True:
        try:
            pages.is_cold = is_cold
            pairs = _next_rows(pages, top, selection, source, after)
        except PagesMissing as missing:
            yield missing
            continue
        # The edit below cannot be repeated, so it must not stop for a page that is on a slow disk.
        pages.is_cold = None
        if not pairs:
            break
        old: Named = {}
        new: Named = {}
        for after, one, other in pairs:
            before, now = selection.elements(one, seen), selection.elements(other, seen)
            if before != now:
                old[after], new[after] = before, now
        for _ in edit.change(old, new):
            if selection.sums_beside or selection.grown:
                edit.backlog.clear()
            yield None
    for _ in edit.settle():
        yield None


def _next_rows(
    pages: PageSet, top: Element, selection: Selection, source: Element | None, after: bytes
) -> list[tuple[bytes, Row | None, Row | None]]:
    """Return the next batch of member names after `after`, each with its row in the tree `source` and in `top`."""
    paged = paged_in(top)
    if source is None:
        leaves = islice(tree.leaves(pages, paged.root, after, selection.may_match_under), paged.fanout)
        return [(row[0], None, row) for rows in _leaves_for_one_step(leaves) for row in rows]
    pairs = islice(tree.differences(pages, paged_in(source).root, paged.root, after), scattered_per_step(paged.fanout))
    return [(row[0], one, other) for one, other in pairs if (row := one or other)]


def _leaves_for_one_step(leaves: Iterator[Rows]) -> Iterator[Rows]:
    size_bytes = 0
    for rows in leaves:
        yield rows
        size_bytes += sum([len(row[0]) + len(row[1]) for row in rows])
        if size_bytes > _BYTES_PER_STEP:
            return
