"""Keeps a few edits over the pages of a large collection, and reads the collection as if they were written.

Each write of pages copies and hashes all pages from a leaf to the root, however little it changes. So an open value
(`open_value`) collects its edits here, and writes them together.
"""

from collections.abc import Sequence

from quorate.base.limits import BYTES_PAGED_MAX, MEMBERS_PAGED_MAX
from quorate.dynamo.requests import Collection
from quorate.storage.element_types import Element, Elements
from quorate.values.collections.members import Members, PagedMembers
from quorate.values.collections.partial_records import refuse_oversized_pages
from quorate.values.pages import layout
from quorate.values.pages.page_set import PageSet


class StoredPages(PagedMembers):
    """The members under the edits. It remembers what it has read, so a queue's pushes and pops need no search."""

    def __init__(self, pages: PageSet, top: Element) -> None:
        super().__init__(pages, Collection((top,)))
        self.top = top
        self.count: int = layout.paged_in(top).count
        self._by_name: dict[bytes, Elements] = {}
        self._index_by_name: dict[bytes, int] = {}
        self._first_name = b""
        self._last_name = b""
        """The names at both ends. Each is empty until that end has been read."""

    def __len__(self) -> int:
        return self.count

    def named(self, name: bytes) -> Elements:
        if name < self._first_name or b"" < self._last_name < name:
            return ()
        found = self._by_name.get(name)
        if found is None:
            found = self._by_name[name] = super().named(name)
        return found

    def index(self, name: bytes) -> int:
        if name < self._first_name:
            return 0
        if b"" < self._last_name < name:
            return self.count
        found = self._index_by_name.get(name)
        if found is None:
            found = self._index_by_name[name] = super().index(name)
        return found

    def slice(self, begin: int, end: int) -> Elements:
        found = super().slice(begin, end) if begin < end else ()
        if len(found) == 1:
            name = found[0].name
            self._by_name[name] = found
            self._index_by_name[name] = begin
            if begin == 0:
                self._first_name = name
            if begin == self.count - 1:
                self._last_name = name
        return found


class _Edit:
    def __init__(self, stored: Elements, shown: Elements) -> None:
        self.stored = stored
        self.shown = shown
        self.added_members = (len(shown) > 0) - (len(stored) > 0)


class EditedPages(Members):
    """Reads by name and position, but not by score. Methods may raise `PagesMissing`."""

    def __init__(self, stored: StoredPages) -> None:
        super().__init__()
        self._stored = stored
        self._edits: dict[bytes, _Edit] = {}
        self._count = stored.count
        self._added_bytes = 0

    def copy(self) -> EditedPages:
        copy = EditedPages(self._stored)
        copy._edits = self._edits.copy()
        copy._count = self._count
        copy._added_bytes = self._added_bytes
        return copy

    def replace(self, name: bytes, old: Elements, new: Elements) -> None:
        """Give a member the elements `new` instead of `old`, which is what `named` returns."""
        earlier = self._edits.get(name)
        self._edits[name] = _Edit(old if earlier is None else earlier.stored, new)
        self._count += (len(new) > 0) - (len(old) > 0)
        self._added_bytes += layout.size_of(new)

    def may_be_too_large(self) -> bool:
        size_bytes = layout.paged_in(self._stored.top).size_bytes + self._added_bytes
        return size_bytes > BYTES_PAGED_MAX or self._count > MEMBERS_PAGED_MAX

    def written(self) -> Elements:
        """Make the new pages. Returns the element that refers to their tree, or all members' elements if they have
        become few enough for the record. Raises `CallerError`."""
        pages = self._stored.pages
        fanout = layout.paged_in(self._stored.top).fanout
        before = {name: edit.stored for name, edit in self._edits.items() if edit.stored}
        after = {name: edit.shown for name, edit in self._edits.items()}
        known = len(pages.made)
        top = layout.changed(pages, self._stored.top, before, after, fanout)
        assert top is not None, "an empty collection is deleted"
        refuse_oversized_pages(pages, known)
        is_small = layout.paged_in(top).size_bytes <= fanout * layout.ELEMENT_BYTES
        return layout.elements_since(pages, top) if is_small else (top,)

    def __len__(self) -> int:
        return self._count

    def __bool__(self) -> bool:
        return self._count > 0

    def named(self, name: bytes) -> Elements:
        edit = self._edits.get(name)
        return self._stored.named(name) if edit is None else edit.shown

    def all_named(self, names: Sequence[bytes]) -> list[Elements]:
        stored = iter(self._stored.all_named([name for name in names if name not in self._edits]))
        return [self._edits[name].shown if name in self._edits else next(stored) for name in names]

    def index(self, name: bytes) -> int:
        index = self._stored.index(name)
        for edited, edit in self._edits.items():
            if edited < name:
                index += edit.added_members
        return index

    def slice(self, begin: int, end: int) -> Elements:
        stored = self._stored
        found: list[Element] = []
        position = 0
        stored_position = 0
        for name in sorted(self._edits):
            edit = self._edits[name]
            stored_before = stored.index(name)
            shift = stored_position - position
            position += stored_before - stored_position
            if begin < position and stored_position < stored_before:
                found += stored.slice(max(stored_position, begin + shift), min(stored_before, end + shift))
            if position >= end:
                return tuple(found)
            if edit.shown:
                found += edit.shown if position >= begin else ()
                position += 1
            stored_position = stored_before + (len(edit.stored) > 0)
        shift = stored_position - position
        found += stored.slice(max(stored_position, begin + shift), end + shift)
        return tuple(found)

    def chunk_members(self) -> int:
        return self._stored.chunk_members()
