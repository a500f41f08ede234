"""Turns a draft, which is all that a transaction has written to one key, into a single put.

The put contains only what the commands wrote. It has no TTL unless a command set one, so the store treats the key's TTL
exactly as if the commands had run alone.
"""

from collections.abc import Callable, Iterable
from typing import Final

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.base.limits import CHANGES_MAX, CHANGES_PER_STEP_MAX, COLLECTION_READ_BYTES_MAX, ELEMENTS_MAX
from quorate.base.steps import Divided
from quorate.data.keys import Key
from quorate.data.ttls import BUCKET, string_put
from quorate.data.workspaces.drafts import Draft
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import Element, Elements
from quorate.values.collections.members import READ_TOO_LARGE_ERROR, Members, PagedMembers
from quorate.values.elements.changes import ADOPT, ASSIGN, DELETE, REMOVE, Change
from quorate.values.elements.elements import COUNTER, EXPIRY
from quorate.values.expiry.fields import assignments
from quorate.values.pages.layout import ELEMENT_BYTES, size_of
from quorate.values.pages.page_set import PageSet
from quorate.values.plain.results import get_result
from quorate.values.requests import ChangeElements, DataWrite

_READ_PER_STEP: Final = 2_048
"""How many members or changes are processed between two pauses."""


def put_for_draft(
    key: Key, draft: Draft, found: GetResult, now_ms: int, pages: Callable[[], PageSet], may_adopt: bool = False
) -> Divided[DataWrite | None]:
    """Return the put that changes `found` into the draft, or None if there is nothing to write.

    `may_adopt` allows the put to install a prebuilt tree of pages, which only the put that decides the transaction may
    do. Raises `PagesMissing`, or `CallerError` if one put cannot hold the changes.
    """
    after = get_result(draft.full_record(), 0, now_ms)
    if not after.found:
        return ChangeElements(*key, DELETE) if found.found else None
    expiry_ms, done = draft.expiry_ms, draft.changes[: draft.changed][::-1]
    if len(done) > CHANGES_PER_STEP_MAX:
        yield
        if (yield from _are_independent_changes(done)):  # Send them unchanged, which needs no lookups.
            return ChangeElements(*key, (*(DELETE if draft.replaced else ()), *done, *_expiry_changes(expiry_ms)))
        yield
    if not draft.replaced:
        changes = yield from _net_changes(done, _open_members(found, pages), _open_members(after, pages))
        if changes is not None:
            return ChangeElements(*key, (*changes, *_expiry_changes(expiry_ms)))
        if expiry_ms == BUCKET:
            expiry_ms = found.own_expiry_ms
    if after.collection is None:
        string = after.siblings[-1]
        return string_put(key, string.value, string.content_type, expiry_ms, now_ms)
    if may_adopt and draft.replaced and len(done) == 1 and done[0].action == ADOPT:
        return ChangeElements(*key, (*DELETE, *done, *_expiry_changes(expiry_ms)))
    assigned = yield from _assign_all_members(_open_members(after, pages))
    return ChangeElements(*key, (*DELETE, *assigned, *_expiry_changes(expiry_ms)))


def _assign_all_members(members: Members) -> Divided[list[Change]]:
    if len(members) > ELEMENTS_MAX:
        raise CallerError(f"a transaction can change at most {ELEMENTS_MAX} members of one collection; split it")
    assigned: list[Change] = []
    step, size_bytes = min(_READ_PER_STEP, members.chunk_members()), 0
    for begin in range(0, len(members), step):
        if begin:
            yield
        elements = members.slice(begin, begin + step)
        size_bytes = _add_size_and_check(size_bytes, elements)
        assigned += assignments(elements)
    return assigned


def _add_size_and_check(size_bytes: int, elements: Iterable[Element]) -> int:
    size_bytes += size_of(elements)
    if size_bytes > COLLECTION_READ_BYTES_MAX + ELEMENT_BYTES * ELEMENTS_MAX:
        raise CodedError(READ_TOO_LARGE_ERROR, Code.READ_TOO_LARGE)
    return size_bytes


def _open_members(found: GetResult, pages: Callable[[], PageSet]) -> Members:
    if found.collection is None:
        return Members()
    return PagedMembers(pages(), found.collection) if found.collection.is_paged else Members(found.collection.elements)


def _are_independent_changes(changes: list[Change]) -> Divided[bool]:
    """True if the changes fit into one put, each names a different member, and none depends on the old value."""
    names: set[bytes] = set()
    for begin in range(0, len(changes), _READ_PER_STEP):
        part = changes[begin : begin + _READ_PER_STEP]
        names.update([change.name for change in part if change.action in (ASSIGN, REMOVE) and not change.conditions])
        if not len(names) == begin + len(part) <= ELEMENTS_MAX:
            return False
        yield
    return True


def _net_changes(changes: list[Change], before: Members, after: Members) -> Divided[list[Change] | None]:
    """Reduce `changes`, which are listed latest first, to their net effect. Returns None if the result does not fit
    into one put."""
    additions: list[Change] = []
    names: set[bytes] = set()
    for begin in range(0, len(changes), _READ_PER_STEP):
        if begin:
            yield
        for change in changes[begin : begin + _READ_PER_STEP]:
            if change.name == COUNTER:
                additions.append(change)
            else:
                names.add(change.name)
    additions.reverse()
    if len(names) + len(additions) >= CHANGES_MAX or len(additions) > CHANGES_PER_STEP_MAX:
        return None
    if not after:
        return additions
    if len(names) > _READ_PER_STEP:
        yield
    edits: list[Change] = []
    ordered, any_exists, size_bytes = sorted(names), False, 0
    for begin in range(0, len(ordered), CHANGES_PER_STEP_MAX):
        if begin:
            yield
        part = ordered[begin : begin + CHANGES_PER_STEP_MAX]
        written = after.all_named(part)
        if len(ordered) > len(part):  # Add up the sizes only if there are several parts. A read limits a single part.
            size_bytes = _add_size_and_check(size_bytes, [element for elements in written for element in elements])
        any_exists = any_exists or any(written) or any(before.all_named(part))
        edits += [_element_change(elements, name) for name, elements in zip(part, written, strict=True)]
    if names and not any_exists:
        # Every added member was removed again. Rewrite one existing member, so that the transaction still aborts a
        # WATCH and restarts the bucket's TTL.
        return list(assignments(after.slice(0, 1)))
    return edits


def _element_change(found: Elements, name: bytes) -> Change:
    return next(assignments(found)) if found else Change(REMOVE, name)


def _expiry_changes(expiry_ms: int) -> tuple[Change, ...]:
    return () if expiry_ms == BUCKET else (Change(ASSIGN, EXPIRY, expiry_ms),)
