"""Keys of any type as a person browses them: a page of the contents, and edits that keep the key's lifetime."""

from __future__ import annotations

from collections.abc import Callable
from math import isnan
from typing import NamedTuple

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.data import paged_reads
from quorate.data.keys import Key
from quorate.data.lifetimes import string_put
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions.runner import atomically, atomically_if_possible
from quorate.data.types import elements, generic
from quorate.data.types.streams.stored import ID_MAX, Stream, id_text, parse_id
from quorate.dynamo.quorum.requests import GetResult, PutRequest
from quorate.dynamo.versions.record import Context
from quorate.dynamo.versions.record_types import ElementValue, VersionVector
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
from quorate.node.crdt.hyperloglog import estimate, registers_of
from quorate.node.pages.members import Members


class Row(NamedTuple):
    name: bytes
    """A field, a member, the index of a list's element, or the id of a stream's entry."""
    value: ElementValue | list[bytes]


class Contents(NamedTuple):
    total: int
    """Of all members. Of a HyperLogLog, its estimate."""
    rows: list[Row]
    after: bytes | None = None
    """Begins the next page. None: this is the last."""


async def contents(session: Session, key: Key, found: GetResult, after: bytes | None, limit: int) -> Contents:
    """The members that follow the row named `after`, of the collection that a get has `found`."""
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
    """Replace the values that a reader has `seen`, or without a context create the key.

    False: nothing was written, because the key was created, deleted or given another type since. In a `conflicts=none`
    bucket, any change counts, and in an `lww` bucket any new value or increment. Elsewhere, a new value stays as a
    sibling.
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
    """False if the coordinator refuses the `write` for the condition in its first change."""
    try:
        await write
    except Failed as error:
        if error.failure.kind != "wrong type":
            raise
        return False
    return True


def text_of(value: ElementValue) -> bytes | None:
    """A member's value as a person sees it."""
    if isinstance(value, int | float):
        return repr(value).removesuffix(".0").encode()
    assert value is None or isinstance(value, bytes)
    return value


async def if_key(session: Session, key: Key, exists: bool | None, change: Callable[[Session], Operation[bool]]) -> bool:
    """Make a change only if the key `exists`, or only if it does not (None: in any case). False: nothing was written.

    Adding to a collection that has expired or was deleted would create a key without its lifetime.

    Only a transaction keeps the key as it was read. Without one, `change` must check `exists` again in its write.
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
    """Of a hash, set or sorted set. A score is text here. `exists`: as for `if_key`.

    False: the key is not as expected, or the member has another value than a reader has `seen`.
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
    """To a HyperLogLog. Otherwise as `set_member`."""
    return await _change_if(session, key, exists, Change(RAISE, HYPERLOGLOG, registers_of([element])))


async def _change_if(session: Session, key: Key, exists: bool | None, change: Change) -> bool:
    """The key's coordinator checks `exists` in the write. Those of all releases can."""
    if exists is None or session.workspace is not None:
        await elements.change(session, key, [change])
        return True
    if exists:
        return (await elements.change(session, key, [replace(change, conditions=IF_KEY_PRESENT)]))[0] is not None
    return await _is_met(elements.change(session, key, [ONLY_IF_ABSENT, change]))


async def change_element(session: Session, key: Key, index: bytes, seen: bytes, value: bytes | None) -> bool:
    """Replace or (None) remove an element of a list. False: another element is at this index by now."""
    at = _index(index)

    async def body(inside: Session) -> bool:
        found = await elements.look(inside, key, LIST, lambda members: members.slice(at, at + 1))
        if not found or found[0].value != seen:
            return False
        change = Change(REMOVE, found[0].name) if value is None else Change(ASSIGN, found[0].name, value)
        await inside.put(PutRequest(*key, changes=(change,)))
        return True

    return await atomically(session, [key], body)
