"""Reads the members of a collection by name or by position, whether it is stored in one record or in pages.

Each name begins with a byte that gives the collection's type. After concurrent writes, a member may have several
elements.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

import msgspec

from quorate.base.failure import Code, CodedError
from quorate.base.limits import COLLECTION_READ_BYTES_MAX, ELEMENTS_BYTES_MAX, ELEMENTS_MAX
from quorate.dynamo.requests import Collection
from quorate.storage.element_types import Element, Elements, Paged
from quorate.values.crdt.sums import without_reset_increments
from quorate.values.elements.elements import LIST, STREAM, elements_of
from quorate.values.elements.shard_resets import without_expired
from quorate.values.expiry.fields import without_expired_fields
from quorate.values.pages import layout, tree
from quorate.values.pages.layout import elements_in, paged_in
from quorate.values.pages.page_set import PageSet, Row
from quorate.values.pages.selections import Selection, filter_tree

_name: Final = attrgetter("name")
_CHUNK_MEMBERS_MIN: Final = 32
_CHUNK_MEMBERS_MAX: Final = 4_096
_CHUNK_BYTES: Final = 1 << 20
READ_TOO_LARGE_ERROR: Final = (
    f"a command reads at most {COLLECTION_READ_BYTES_MAX} bytes of collections; scan, or read a range"
)
ONE_VALUE_BYTES_MAX: Final = ELEMENTS_BYTES_MAX + layout.SCORE_BYTES * ELEMENTS_MAX
"""Maximum size of an unpaged collection, including the scores that `ELEMENTS_BYTES_MAX` leaves out."""
TOO_LARGE_FOR_ONE_VALUE: Final = (
    f"a collection of more than {ELEMENTS_MAX} members or {ONE_VALUE_BYTES_MAX} bytes cannot be read, copied or"
    " renamed as one value; scan it, or use `quorate export`"
)


class Members:
    """The members of a collection whose elements are all in memory."""

    def __init__(self, elements: Elements = ()) -> None:
        self.elements = elements
        """All elements, in order. Empty in `PagedMembers`."""
        self._cached_member_starts: Sequence[int] | None = None

    def __len__(self) -> int:
        return len(self._member_starts()) - 1

    def __bool__(self) -> bool:
        return bool(self.elements)

    def named(self, name: bytes) -> Elements:
        return elements_of(self.elements, name)

    def all_named(self, names: Sequence[bytes]) -> list[Elements]:
        return [elements_of(self.elements, name) for name in names]

    def index(self, name: bytes) -> int:
        """The number of members whose names sort before `name`."""
        return bisect_left(self._member_starts(), bisect_left(self.elements, name, key=_name))

    def slice(self, begin: int, end: int) -> Elements:
        """Return the elements of the members whose positions satisfy 0 ≤ begin ≤ position < end."""
        starts = self._member_starts()
        return self.elements[starts[min(begin, len(starts) - 1)] : starts[min(max(begin, end), len(starts) - 1)]]

    def between(self, low: bytes, high: bytes, limit: int = -1, reverse: bool = False) -> Elements:
        """The elements of up to `limit` members (-1: all) with low ≤ name < high. `reverse` starts at the end."""
        begin, end = self.index(low), self.index(high)
        if 0 <= limit < end - begin:
            begin, end = (end - limit, end) if reverse else (begin, begin + limit)
        return self.slice(begin, end)[:: -1 if reverse else 1]

    def find_value(self, value: bytes, begin: int, end: int) -> list[tuple[int, bytes]]:
        """Return the position and name of each element of a list that equals `value`, among those of `slice`."""
        return [(at, one.name) for at, one in enumerate(self.slice(begin, end), begin) if one.value == value]

    def chunk_members(self) -> int:
        """Return how many members a caller should read in one iteration of the event loop."""
        return max(_CHUNK_MEMBERS_MAX, len(self.elements))

    def each(self, reverse: bool = False) -> Iterator[Element]:
        """Iterate over all elements. Pages are read only as they are reached."""
        count, done, size = len(self), 0, _CHUNK_MEMBERS_MIN
        while done < count:
            size = min(size, self.chunk_members(), count - done)
            yield from self.slice(count - done - size, count - done)[::-1] if reverse else self.slice(done, done + size)
            done, size = done + size, 2 * size

    def _member_starts(self) -> Sequence[int]:
        """Return the index in `elements` at which each member begins. A final entry holds `len(elements)`."""
        if self._cached_member_starts is None:
            elements = self.elements
            if (
                not elements
                or elements[0].name[:1] in (LIST, STREAM)
                or len(set(map(_name, elements))) == len(elements)
            ):
                self._cached_member_starts = range(len(elements) + 1)
            else:
                starts = [at for at in range(1, len(elements)) if elements[at].name != elements[at - 1].name]
                self._cached_member_starts = [0, *starts, len(elements)]
        return self._cached_member_starts


class PagedMembers(Members):
    """The members of a paged collection. Every method may raise `PagesMissing`."""

    def __init__(self, pages: PageSet, collection: Collection) -> None:
        super().__init__()
        self.pages = pages
        self._tree_element = collection.elements[0]
        self.kind = self._tree_element.name
        self._hidden_before = collection.hidden_before
        self._fields_expired_ms = collection.fields_expired_ms
        self._resets_by_shard = {
            (observed.name, observed.actor, observed.run): observed for observed in collection.marks
        }
        self._visible_trees: Paged | None = None

    @property
    def shown(self) -> Paged:
        """The page trees as readers see them: without expired members, and without increments that were reset. Usually
        these are the stored trees."""
        if self._visible_trees is None:
            pages, stored = self.pages, paged_in(self._tree_element)
            top: Element | None = self._tree_element
            if self._hidden_before:
                top = filter_tree(pages, self._tree_element, Selection(self._hidden_before))
            if top is not None and self._resets_by_shard:
                before = layout.look_up_elements(pages, top, sorted({run[0] for run in self._resets_by_shard}))
                after = {
                    name: without_reset_increments(elements, self._resets_by_shard) for name, elements in before.items()
                }
                top = layout.changed(pages, top, before, after, stored.fanout)
            if top is not None and self._fields_expired_ms:
                expired = layout.expired_fields(pages, paged_in(top), self._fields_expired_ms, stored.count)
                top = layout.changed(
                    pages, top, layout.look_up_elements(pages, top, sorted(expired)), {}, stored.fanout
                )
            self._visible_trees = (
                Paged(tree.EMPTY, tree.EMPTY, 0, 0, 0, (), stored.fanout) if top is None else paged_in(top)
            )
        return self._visible_trees

    def __len__(self) -> int:
        return self.shown.count

    def __bool__(self) -> bool:
        return True

    def named(self, name: bytes) -> Elements:
        return self._live_elements_in(tree.find(self.pages, paged_in(self._tree_element).root, name))

    def all_named(self, names: Sequence[bytes]) -> list[Elements]:
        if len(names) == 1:
            return [self.named(names[0])]
        rows = tree.find_all(self.pages, paged_in(self._tree_element).root, names)
        found = {row[0]: self._live_elements_in(row) for row in bounded(iter(rows.values()))}
        return [found.get(name, ()) for name in names]

    def _live_elements_in(self, row: Row | None) -> Elements:
        if row is None:
            return ()
        elements = elements_in(row)
        if not (self._fields_expired_ms or self._hidden_before or self._resets_by_shard):
            return elements
        if self._fields_expired_ms:
            elements = without_expired_fields(elements, self._fields_expired_ms)
        return without_reset_increments(without_expired(elements, self._hidden_before), self._resets_by_shard)

    def index(self, name: bytes) -> int:
        return tree.index(self.pages, self.shown.root, name)

    def slice(self, begin: int, end: int) -> Elements:
        shown = self.shown
        if min(end, shown.count) - begin == 1 and begin in (0, shown.count - 1):
            return elements_in(tree.row_at_end(self.pages, shown.root, begin > 0))
        rows = bounded(tree.between(self.pages, shown.root, begin, end))
        return tuple([element for row in rows for element in elements_in(row)])

    def find_value(self, value: bytes, begin: int, end: int) -> list[tuple[int, bytes]]:
        likely = tree.containing(self.pages, self.shown.root, begin, end, msgspec.msgpack.encode(value))
        return [(at, row[0]) for at, row in likely if elements_in(row)[0].value == value]

    def chunk_members(self) -> int:
        stored = paged_in(self._tree_element)
        return max(1, min(_CHUNK_MEMBERS_MAX, _CHUNK_BYTES * stored.count // stored.size_bytes))


def bounded(rows: Iterator[Row]) -> Iterator[Row]:
    """Yield `rows`, but raise `CallerError` once their size exceeds the limit on one command's reads."""
    size_bytes = 0
    for row in rows:
        size_bytes += len(row[0]) + len(row[1])
        if size_bytes > COLLECTION_READ_BYTES_MAX:
            raise CodedError(READ_TOO_LARGE_ERROR, Code.READ_TOO_LARGE)
        yield row
