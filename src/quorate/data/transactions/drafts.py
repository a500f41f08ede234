"""A draft records what a transaction has written to one key, and turns that into a single put.

The put contains only what the commands wrote. A lifetime that no command set is not in it, so the store treats the
lifetime exactly as if the commands had run alone.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from quorate.core.cells import COUNTER, EXPIRY, assigned_again
from quorate.core.changes import ADOPT, ASSIGN, CLEAR, DELETE, EXCHANGE, REMOVE, Change
from quorate.core.errors import CallerError
from quorate.core.limits import CELLS_MAX, CHANGES_MAX, CHANGES_PER_TURN_MAX
from quorate.core.pages.members import Members, PagedMembers
from quorate.core.pages.page_set import PageSet
from quorate.core.record import Cells, Record
from quorate.core.store import GetResult, PutRequest, got
from quorate.data.keys import Key
from quorate.data.lifetimes import BUCKET, expiry_after, string_put
from quorate.data.transactions.cell_list import CellList

Trail = tuple[list[Change], "Trail"] | None
"""The latest changes, and those before them. It grows without being copied."""


class Draft(NamedTuple):
    """Immutable, so a savepoint only has to keep the previous one."""

    record: Record | None
    """The key as the next command sees it."""
    written: bool = False
    replaced: bool = False
    """Nothing is left of what was read: neither the value nor its lifetime."""
    changes: Trail = None
    """The changes of cells since then."""
    expiry_ms: int = BUCKET
    """The expiry that a command has set."""
    cell_list: CellList | None = None
    """If it is set, it has the cells, and `record` is only an excerpt."""
    edits: int = 0
    """Of the `cell_list`, up to this draft."""

    def whole(self) -> Record | None:
        return self.record if self.cell_list is None or self.record is None else self.cell_list.whole(self.record)


def recorded(draft: Draft, request: PutRequest, record: Record | None, now_ms: int) -> Draft:
    """The draft after `request` has changed the key to `record`."""
    if not got(record, 0, now_ms).found:
        return Draft(record, written=True, replaced=True)
    if not request.changes:
        expiry_ms = request.expiry_ms or expiry_after(request.ttl_ms, now_ms)
        return Draft(record, written=True, replaced=True, expiry_ms=expiry_ms)
    edits = []
    for change in request.changes:
        if change.action in (CLEAR, EXCHANGE):
            draft = Draft(record, replaced=True)
        elif change.name == EXPIRY:
            assert isinstance(change.value, int), "an expiry is a time"
            draft = draft._replace(expiry_ms=change.value)
        else:
            edits.append(change)
    return draft._replace(record=record, written=True, changes=(edits, draft.changes))


def put_of(
    key: Key, draft: Draft, found: GetResult, now_ms: int, pages: Callable[[], PageSet], may_adopt: bool = False
) -> PutRequest | None:
    """The put that changes `found` into the draft. None: there is nothing to write.

    `may_adopt`: it will not be stored as an intent. Raises `PagesMissing`, and `CallerError` if one put cannot hold it.
    """
    after = got(draft.whole(), 0, now_ms)
    if not after.found:
        return PutRequest(*key, changes=DELETE) if found.found else None
    expiry_ms = draft.expiry_ms
    if long := _long_and_plain(draft):  # Looking up their members again would hold up the node.
        return PutRequest(*key, changes=(*(DELETE if draft.replaced else ()), *long, *_expiring(expiry_ms)))
    if not draft.replaced:
        changes = _edits(draft, _members(found, pages), _members(after, pages))
        if changes is not None:
            return PutRequest(*key, changes=(*changes, *_expiring(expiry_ms)))
        if expiry_ms == BUCKET:
            expiry_ms = found.own_expiry_ms
    if after.collection is None:
        string = after.siblings[-1]
        return string_put(key, string.value, string.content_type, expiry_ms, now_ms)
    if may_adopt and draft.replaced and [change.action for change in _recorded(draft)] == [ADOPT]:
        return PutRequest(*key, changes=(*DELETE, *_recorded(draft), *_expiring(expiry_ms)))
    members = _members(after, pages)
    if len(members) > CELLS_MAX:
        raise CallerError(f"a transaction changes at most {CELLS_MAX} members of one collection")
    assigned = [Change(ASSIGN, name, value) for name, value in assigned_again(members.slice(0, len(members)))]
    return PutRequest(*key, changes=(*DELETE, *assigned, *_expiring(expiry_ms)))


def _members(found: GetResult, pages: Callable[[], PageSet]) -> Members:
    if found.collection is None:
        return Members()
    return PagedMembers(pages(), found.collection) if found.collection.is_paged else Members(found.collection.cells)


def _long_and_plain(draft: Draft) -> list[Change]:
    """The recorded changes if they are many, each is of another member, and none depends on the value that it meets."""
    changes = _recorded(draft)
    if not CHANGES_PER_TURN_MAX < len(changes) <= CELLS_MAX:
        return []
    names = {change.name for change in changes if change.action in (ASSIGN, REMOVE) and not change.conditions}
    return changes if len(names) == len(changes) else []


def _recorded(draft: Draft) -> list[Change]:
    """The latest first."""
    changes: list[Change] = []
    trail = draft.changes
    while trail is not None:
        changes += reversed(trail[0])
        trail = trail[1]
    return changes


def _edits(draft: Draft, before: Members, after: Members) -> list[Change] | None:
    """The recorded changes of the value. None: they do not fit into one put, so the value is written whole."""
    changes = _recorded(draft)
    additions = [change for change in reversed(changes) if change.name == COUNTER]
    names = {change.name for change in changes} - {COUNTER}
    if len(names) + len(additions) >= CHANGES_MAX:
        return None
    if after:
        ordered = sorted(names)
        written = after.all_named(ordered)
        if names and not any(written) and not any(before.all_named(ordered)):
            # All that was added is gone again. It is still a write, for the bucket's ttl and for WATCH.
            return [Change(ASSIGN, *next(assigned_again(after.slice(0, 1))))]
        return [_cell_change(cells, name) for name, cells in zip(ordered, written, strict=True)]
    # On a node of an older release, an expiry beside additions would miss the number that they are added to.
    return None if additions and draft.expiry_ms != BUCKET else additions


def _cell_change(found: Cells, name: bytes) -> Change:
    return Change(ASSIGN, *next(assigned_again(found))) if found else Change(REMOVE, name)


def _expiring(expiry_ms: int) -> tuple[Change, ...]:
    return () if expiry_ms == BUCKET else (Change(ASSIGN, EXPIRY, expiry_ms),)
