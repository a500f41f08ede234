"""Changes many members of a large collection's tree of pages in steps, between which the node serves other requests."""

import heapq
from collections.abc import Callable, Iterator
from itertools import groupby, islice
from operator import attrgetter
from typing import Final

from quorate.base.steps import Divided
from quorate.storage.element_types import Element, Elements
from quorate.values.pages import layout, tree
from quorate.values.pages.layout import Named, paged_in
from quorate.values.pages.page_set import PageSet, Row

_SORTED_PER_STEP: Final = 8_192
_POSTPONED_EDITS_MAX: Final = 1 << 18


def scattered_per_step(fanout: int) -> int:
    """How many members one step may change if each of them may be in a different page."""
    return 4 * fanout


def build_tree_in_steps(pages: PageSet, elements: Elements, fanout: int) -> Divided[Element | None]:
    """Like `layout.build_tree`, but in steps."""
    edit, members = LongEdit(pages, None, fanout), groupby(elements, attrgetter("name"))
    while named := {name: tuple(group) for name, group in islice(members, fanout * fanout)}:
        yield from edit.change({}, named)
    yield from edit.settle()
    return edit.top


class LongEdit:
    """An edit of a large collection's tree that runs in several steps. Every method may raise `PagesMissing`.

    A sorted set has two trees: one ordered by name, and one by score. Changes arrive in name order, so those for the
    score tree are collected and sorted first. Each of its pages is then rewritten about once.
    """

    def __init__(self, pages: PageSet, top: Element | None, fanout: int) -> None:
        self.top = top
        """The element that refers to the edited tree. A sorted set's score tree is outdated until `settle` is
        called."""
        self._pages = pages
        self._fanout = fanout
        self.backlog: dict[bytes, Row | None] = {}
        """The postponed edits of a sorted set's score tree."""

    @property
    def roots(self) -> list[bytes]:
        return [] if self.top is None else layout.roots_of((self.top,))

    def postponing[T](self, work: Callable[[], T]) -> T:
        """Run `work`, but collect its edits of the score tree in `backlog` instead of applying them."""
        outer, self._pages.backlog = self._pages.backlog, self.backlog
        try:
            return work()
        finally:
            self._pages.backlog = outer

    def change(self, before: Named, after: Named) -> Iterator[None]:
        """Replace the elements in `before` with those in `after`, like `layout.changed`, but yield after each step."""
        self.top = self.postponing(lambda: layout.changed(self._pages, self.top, before, after, self._fanout))
        if self.top is None:
            self.backlog.clear()
        yield
        if len(self.backlog) > _POSTPONED_EDITS_MAX:
            yield from self.settle()

    def settle(self) -> Iterator[None]:
        """Apply the collected edits to the sorted set's score tree. It yields between steps."""
        backlog, runs = self.backlog, list[list[bytes]]()
        unsorted = iter(backlog)
        while run := sorted(islice(unsorted, _SORTED_PER_STEP)):
            runs.append(run)
            if len(run) == _SORTED_PER_STEP:
                yield
        keys = heapq.merge(*runs)
        while backlog:
            edits = {key: backlog.pop(key) for key in islice(keys, 2 * scattered_per_step(self._fanout))}
            if self._pages.upcoming is not None and self.top is not None:
                # Also prefetch the page after each key, because removing a page's last row joins that page with the
                # next one.
                self._pages.upcoming[paged_in(self.top).order] = [*edits, *[key + b"\0" for key in edits]]
                yield
            self.edit_score_tree(edits)
            if backlog:
                yield

    def edit_score_tree(self, edits: tree.Edits) -> None:
        assert self.top is not None, "an empty tree has no order"
        order = tree.apply_edits(self._pages, paged_in(self.top).order, edits, self._fanout)
        self.top = layout.with_order_tree(self.top, order)
