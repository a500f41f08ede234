"""Browses and edits keys of any type, for the dashboard. Edits keep the key's TTL."""

from __future__ import annotations

from collections.abc import Callable
from math import isnan
from typing import NamedTuple

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.hyperloglog import estimate, registers_of
from quorate.data import paged_reads
from quorate.data.keys import Key
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions.runner import atomically, atomically_if_possible
from quorate.data.ttls import string_put
from quorate.data.types import elements, generic
from quorate.data.types.streams.stored import ID_MAX, Stream, id_text, parse_id
from quorate.dynamo.quorum.requests import GetResult
from quorate.dynamo.versions.record import Context
from quorate.dynamo.versions.record_types import VersionVector
from quorate.node.crdt.changes import (
    ASSIGN,
    IF_ABSENT,
    IF_KEY_PRESENT,
    IF_UNCHANGED,
    KEEP,
    ONLY_IF_ABSENT,
    RAISE,
    REMOVE,
    Change,
    only_if_unchanged,
    string_with_type,
)
from quorate.node.crdt.elements import COUNTER, HYPERLOGLOG, LIST, SORTED_SET, STREAM, score_of, value_of, values
from quorate.node.pages.members import Members
from quorate.node.requests import PutRequest
from quorate.storage.element_types import ElementValue


class Row(NamedTuple):
    name: bytes
    """A hash field, a set member, a list index or a stream id."""
    value: ElementValue | list[bytes]


class Contents(NamedTuple):
    total: int
    """The number of members in the whole key, or a HyperLogLog's estimate."""
    rows: list[Row]
    after: bytes | None = None
    """The cursor of the next page, or None on the last page."""


async def contents(session: Session, key: Key, found: GetResult, after: bytes | None, limit: int) -> Contents:
    """Return a page of the collection in `found`, starting after the row named `after`."""
    if found.collection is None:
        return Contents(len(found.siblings), [])
    kind = found.collection.elements[0].name[:1]

    def reader(members: Members) -> Contents:
        if kind == HYPERLOGLOG:
            registers = value_of(members.elements)
            assert isinstance(registers, bytes)
            return Contents(estimate(registers), [])
        count = min(limit, members.chunk_members())
        if kind == STREAM:
            return _entries(Stream(members, 0), after, count)
        begin = 0 if after is None else _index(after) + 1 if kind == LIST else members.index(kind + after + b"\0")
        page = values(members.slice(begin, begin + count))
        rows = [Row(b"%d" % at if kind == LIST else name, value) for at, (name, value) in enumerate(page, begin)]
        return Contents(len(members), rows, rows[-1].name if begin + count < len(members) else None)

    return await paged_reads.look(session, key, found, reader)


def _entries(stream: Stream, after: bytes | None, count: int) -> Contents:
    entries = stream.entries(0 if after is None else min(ID_MAX, parse_id(after) + 1), limit=count + 1)
    rows = [Row(id_text(entry_id), fields) for entry_id, fields in entries[:count]]
    return Contents(stream.length(), rows, rows[-1].name if len(entries) > count else None)


def _index(text: bytes) -> int:
    if not text.isdigit() or len(text) > 18:
        raise CallerError("an element of a list is named by its index, from 0")
    return int(text)


async def save_string(session: Session, key: Key, value: bytes, content_type: str, seen: Context | None) -> bool:
    """Replace the values that the client has `seen`, or create the key if there is no context.

    Returns False, and writes nothing, if the key was created, deleted or given another type since. In `conflicts=none`
    and `lww` buckets, a new value also prevents the write. Elsewhere it stays as a sibling.
    """
    session.database.check_value(value)
    found = await session.get_before_write(key)
    if found.collection is not None or found.found != (seen is not None):
        return False
    context = found.context if seen is None else seen
    is_lww = session.store.bucket_properties(key[0]).conflicts == "lww"
    if is_lww and seen is not None and session.coordinates_edits(key):
        return await _put_if_unchanged(session, key, COUNTER, seen.clock, (string_with_type(value, content_type), KEEP))
    request = string_put(key, value, content_type, found.own_expiry_ms, session.now_ms(), context)
    if session.is_register(key):
        request = replace(request, context=seen, condition=IF_ABSENT if seen is None else IF_UNCHANGED)
    elif seen is None:
        return await generic.create(session, request)
    elif session.coordinates_edits(key):
        request = replace(request, keeps_expiry=True)
    return (await session.put(request)).done


async def _put_if_unchanged(
    session: Session, key: Key, name: bytes, read: VersionVector, changes: tuple[Change, ...]
) -> bool:
    return await _is_met(session.put(PutRequest(*key, changes=(only_if_unchanged(name, read), *changes))))


async def _is_met(write: Operation[object]) -> bool:
    """Run `write`, and return False if the coordinator finds that the condition in its first change fails."""
    try:
        await write
    except Failed as error:
        if error.failure.kind != "wrong type":
            raise
        return False
    return True


def text_of(value: ElementValue) -> bytes | None:
    """Format a member's value for display."""
    if isinstance(value, int | float):
        return repr(value).removesuffix(".0").encode()
    assert value is None or isinstance(value, bytes)
    return value


async def if_key(session: Session, key: Key, exists: bool | None, change: Callable[[Session], Operation[bool]]) -> bool:
    """Run `change` only if the key's existence matches `exists`, or always if that is None. Returns False if nothing
    was written.

    This keeps an edit from recreating an expired or deleted collection without its TTL. Outside a transaction the key
    may change after the read, so `change` must check `exists` again in its write.
    """

    async def body(inside: Session) -> bool:
        return (exists is None or (await inside.get_before_write(key)).found == exists) and await change(inside)

    return await atomically_if_possible(session, [key], body)


async def set_member(
    session: Session,
    key: Key,
    kind: bytes,
    name: bytes,
    value: bytes | None,
    seen: bytes | None = None,
    exists: bool | None = None,
) -> bool:
    """Set a member of a hash, set or sorted set. A score is given as text, and `exists` is as for `if_key`.

    Returns False if the key is not as expected, or the member no longer has the value that the client has `seen`.
    """
    stored: ElementValue = value
    if kind == SORTED_SET:
        try:
            score = float(value or b"")
        except ValueError:
            score = float("nan")
        if isnan(score):
            raise CallerError("a score is a number, such as 1 or -0.5")
        stored = score_of(score)
    if seen is not None:
        found = await elements.look(session, key, kind, lambda members: members.named(kind + name), before_write=True)
        if not found or text_of(value_of(found)) != seen:
            return False
        if session.coordinates_edits(key):
            read = dict(sorted([element.dot for element in found]))
            return await _put_if_unchanged(session, key, kind + name, read, (Change(ASSIGN, kind + name, stored),))
    return await _change_if(session, key, exists, Change(ASSIGN, kind + name, stored))


async def add_element(session: Session, key: Key, element: bytes, exists: bool | None) -> bool:
    """Add an element to a HyperLogLog. `exists` and the result are as for `set_member`."""
    return await _change_if(session, key, exists, Change(RAISE, HYPERLOGLOG, registers_of([element])))


async def _change_if(session: Session, key: Key, exists: bool | None, change: Change) -> bool:
    """Apply `change`, and have the key's coordinator check `exists` in the same write."""
    if exists is None or session.workspace is not None:
        await elements.change(session, key, [change])
        return True
    if exists:
        return (await elements.change(session, key, [replace(change, conditions=IF_KEY_PRESENT)]))[0] is not None
    return await _is_met(elements.change(session, key, [ONLY_IF_ABSENT, change]))


async def change_element(session: Session, key: Key, index: bytes, seen: bytes, value: bytes | None) -> bool:
    """Replace a list element, or remove it if `value` is None. Returns False if the index now holds another element."""
    at = _index(index)

    async def body(inside: Session) -> bool:
        found = await elements.look(inside, key, LIST, lambda members: members.slice(at, at + 1))
        if not found or found[0].value != seen:
            return False
        change = Change(REMOVE, found[0].name) if value is None else Change(ASSIGN, found[0].name, value)
        await inside.put(PutRequest(*key, changes=(change,)))
        return True

    return await atomically(session, [key], body)
