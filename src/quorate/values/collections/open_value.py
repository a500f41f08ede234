"""An *open value*: a large list or stream, and the changes that a leader has not yet written to its pages.

A write copies and hashes a path of pages, however little it changes. So a leader collects the pushes, pops and XADDs of
one batch here, and writes them together. The commands read it like any other collection.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Sequence
from typing import Final, NamedTuple, cast

from quorate.dynamo.requests import GetResult, Outcomes
from quorate.storage.element_types import Element, Elements
from quorate.values.collections.members import Members, PagedMembers
from quorate.values.elements.changes import ADDED, ASSIGN, CHANGED, REMOVE, UNCHANGED, Change
from quorate.values.elements.elements import LIST, STREAM
from quorate.values.pages.page_set import PageSet

_EDITS_MAX: Final = 64
"""A read by position walks through the edits, so the leader writes them once there are this many."""


class _Edit(NamedTuple):
    name: bytes
    stored_before: int
    """How many stored members sort before this one."""
    is_stored: bool
    shown: Elements
    """The member's new element, or none if it is removed."""


def may_collect(changes: Sequence[Change]) -> bool:
    """True if these changes only assign or remove a few elements of a list or stream."""
    for change in changes:
        if change.action not in (ASSIGN, REMOVE) or change.conditions or change.name[:1] not in (LIST, STREAM):
            return False
    return 0 < len(changes) <= _EDITS_MAX


class OpenValue(Members):
    """Immutable, so that a savepoint only has to keep the previous one. Methods may raise `PagesMissing`."""

    def __init__(self, stored: PagedMembers, own_expiry_ms: int, edits: dict[bytes, _Edit], names: list[bytes]) -> None:
        super().__init__()
        self.kind, self.own_expiry_ms = stored.kind, own_expiry_ms
        self._stored, self._edits, self._names = stored, edits, names
        self._count = 0

    @staticmethod
    def of(pages: PageSet, found: GetResult) -> OpenValue | None:
        """Open a key that has been read, or return None if it is not stored in pages."""
        if found.collection is None or not found.collection.is_paged:
            return None
        stored = PagedMembers(pages, found.collection)
        opened = OpenValue(stored, found.own_expiry_ms, {}, [])
        opened._count = len(stored)
        return opened

    def after(self, changes: Sequence[Change]) -> tuple[OpenValue, Outcomes] | None:
        """Return the value after changes that pass `may_collect`, and their outcomes. None if they need a real write:
        they are for another type, are too many, or delete the key."""
        edits, names, count, outcomes = self._edits.copy(), self._names.copy(), self._count, list[int]()
        for change in changes:
            name = change.name
            if name[:1] != self.kind:
                return None
            edit = edits.get(name)
            if edit is None:
                stored = self._stored.named(name)
                edit = _Edit(name, self._stored.index(name), bool(stored), stored)
                insort(names, name)
            shown = () if change.action == REMOVE else (Element(name, 0, 0, 0, change.value),)
            if shown and edit.shown:
                outcomes.append(UNCHANGED if edit.shown[0].value == change.value else CHANGED)
            else:
                outcomes.append(ADDED if shown else len(edit.shown))
            count += len(shown) - len(edit.shown)
            edits[name] = _Edit(name, edit.stored_before, edit.is_stored, shown)
            if not count or len(names) > _EDITS_MAX:
                return None
        value = OpenValue(self._stored, self.own_expiry_ms, edits, names)
        value._count = count
        return value, tuple(outcomes)

    def changes(self) -> tuple[Change, ...]:
        """The changes to write. Assignments come first, so that the key is never empty in between."""
        edits = self._edits.values()
        assigned = [Change(ASSIGN, edit.name, cast(bytes, edit.shown[0].value)) for edit in edits if edit.shown]
        return (*assigned, *[Change(REMOVE, edit.name) for edit in edits if edit.is_stored and not edit.shown])

    def __len__(self) -> int:
        return self._count

    def __bool__(self) -> bool:
        return True

    def named(self, name: bytes) -> Elements:
        edit = self._edits.get(name)
        return self._stored.named(name) if edit is None else edit.shown

    def all_named(self, names: Sequence[bytes]) -> list[Elements]:
        return [self.named(name) for name in names]

    def index(self, name: bytes) -> int:
        added = sum([len(edit.shown) - edit.is_stored for edit in self._edits.values() if edit.name < name])
        return self._stored.index(name) + added

    def slice(self, begin: int, end: int) -> Elements:
        found: list[Element] = []
        position = stored_position = 0
        for name in self._names:
            _, stored_before, is_stored, shown = self._edits[name]
            shift, position = stored_position - position, position + stored_before - stored_position
            if begin < position and stored_position < stored_before:
                found += self._stored.slice(max(stored_position, begin + shift), min(stored_before, end + shift))
            if position >= end:
                return tuple(found)
            found += shown if position >= begin else ()
            position, stored_position = position + len(shown), stored_before + is_stored
        shift = stored_position - position
        return (*found, *self._stored.slice(max(stored_position, begin + shift), end + shift))

    def chunk_members(self) -> int:
        return self._stored.chunk_members()
