"""Browses and edits keys of any type, for the dashboard. Edits keep the key's TTL."""

from __future__ import annotations

from collections.abc import Callable
from math import isnan
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.hyperloglog import estimate, registers_of
from quorate.data import paged_reads
from quorate.data.glob import compile_glob, literal_prefix, matches
from quorate.data.keys import Key
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions.runner import atomically, atomically_if_possible
from quorate.data.ttls import string_put
from quorate.data.typed.json_check import check_json
from quorate.data.types import elements, generic, sorted_sets
from quorate.data.types.streams.stored import ID_MAX, Stream, id_text, parse_id
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import Context
from quorate.dynamo.versions.record_types import VersionVector
from quorate.interface.store import KeysRequest
from quorate.storage.element_types import ElementValue
from quorate.values.collections.members import Members
from quorate.values.collections.sorted_sets import SortedSet
from quorate.values.elements.changes import (
    ASSIGN,
    IF_ABSENT,
    IF_KEY_PRESENT,
    IF_UNCHANGED,
    KEEP_EXPIRY_CHANGE,
    ONLY_IF_ABSENT,
    RAISE,
    REMOVE,
    Change,
    only_if_unchanged,
    string_with_type,
)
from quorate.values.elements.elements import (
    COUNTER,
    HYPERLOGLOG,
    LIST,
    SORTED_SET,
    STREAM,
    encode_score,
    value_of,
    values,
)
from quorate.values.requests import PutRequest

_SEARCHED_ROWS_MAX: Final = 2_000


class Row(NamedTuple):
    """One member of a collection, as the dashboard lists it."""

    name: bytes
    """A hash field, a set member, a list index or a stream id."""
    value: ElementValue | list[bytes]
    cursor: bytes
    """The cursor of the page that begins after this row."""


class Contents(NamedTuple):
    """One page of a collection's members."""

    total: int
    """The number of members in the whole key, or a HyperLogLog's estimate."""
    rows: list[Row]
    after: bytes | None = None
    """The cursor of the next page, or None on the last page."""


class View(NamedTuple):
    """Selects a page of a collection."""

    after: bytes | None
    limit: int
    text: bytes = b""
    """If set, selects only the rows whose name or value contains this text, ignoring case."""
    reverse: bool = False
    """Hashes and sets have no order, and ignore this."""


async def keys(
    session: Session, bucket: bytes, pattern: bytes, prefix: bytes, limit: int, cursor: str
) -> tuple[list[Key], str]:
    """Examine up to `limit` keys with this prefix. Returns those that match `pattern`, and the next page's cursor."""
    page = await session.keys(KeysRequest(bucket, prefix or literal_prefix(pattern), limit, cursor))
    glob = compile_glob(pattern)
    return [(bucket, key) for key in page.keys if matches(glob, key)], page.cursor


async def contents(session: Session, key: Key, found: GetResult, view: View) -> Contents:
    """Return a page of the collection in `found`. A search reads one chunk, so its page may be short or empty."""
    if found.collection is None:
        return Contents(len(found.siblings), [])
    kind, text = found.collection.elements[0].name[:1], view.text.lower()

    def reader(members: Members) -> Contents:
        if kind == HYPERLOGLOG:
            registers = value_of(members.elements)
            assert isinstance(registers, bytes)
            return Contents(estimate(registers), [])
        count = min(_SEARCHED_ROWS_MAX if text else view.limit, members.chunk_members())
        if kind == STREAM:
            total, rows = _read_stream_rows(Stream(members, 0), view, count + 1)
        elif kind in (LIST, SORTED_SET):
            ranked = sorted_sets.as_sorted_set(members) if kind == SORTED_SET else None
            total, rows = len(members), _read_rows_by_position(members, ranked, view, count + 1)
        else:
            begin = 0 if view.after is None else members.index(kind + view.after + b"\0")
            page = values(members.slice(begin, begin + count + 1))
            total, rows = len(members), [Row(name, value, name) for name, value in page]
        hits = [row for row in rows[:count] if not text or _row_contains_text(row, kind, text)][: view.limit]
        last = hits[-1] if len(hits) == view.limit else rows[:count][-1] if rows else None
        return Contents(total, hits, None if last is None or last is rows[-1] else last.cursor)

    return await paged_reads.read_collection(session, key, found, reader)


def _read_stream_rows(stream: Stream, view: View, count: int) -> tuple[int, list[Row]]:
    first, last = 0, ID_MAX
    if view.after is not None:
        first, last = (0, parse_id(view.after) - 1) if view.reverse else (parse_id(view.after) + 1, ID_MAX)
    entries = stream.entries(first, last, count, view.reverse)
    return stream.length(), [Row(id_text(entry_id), fields, id_text(entry_id)) for entry_id, fields in entries]


def _read_rows_by_position(members: Members, ranked: SortedSet | None, view: View, count: int) -> list[Row]:
    """Read rows of a list, or of the sorted set `ranked`. The cursor of a row is its position."""
    if view.reverse:
        end = len(members) if view.after is None else min(len(members), _parse_position(view.after))
        begin = max(0, end - count)
    else:
        begin = 0 if view.after is None else _parse_position(view.after) + 1
        end = begin + count
    if ranked is None:
        page = values(members.slice(begin, end))
        rows = [Row(b"%d" % at, value, b"%d" % at) for at, (_, value) in enumerate(page, begin)]
    else:
        rows = [Row(name, score, b"%d" % at) for at, (score, name) in enumerate(ranked.by_rank(begin, end), begin)]
    return rows[::-1] if view.reverse else rows


def _row_contains_text(row: Row, kind: bytes, text: bytes) -> bool:
    parts = row.value if isinstance(row.value, list) else [text_of(row.value) or b""]
    return (kind != LIST and text in row.name.lower()) or any(text in part.lower() for part in parts)


def _parse_position(text: bytes) -> int:
    if not text.isdigit() or len(text) > 18:
        raise CallerError("a position in a list or sorted set must be a number, starting at 0")
    return int(text)


async def save_string(session: Session, key: Key, value: bytes, content_type: str, seen: Context | None) -> bool:
    """Replace the values that the context `seen` covers, or create the key if `seen` is None.

    Returns False, and writes nothing, if the key was created, deleted or given another type since the client read it.
    In `conflicts=none` and `lww` buckets, a value that the client has not seen also prevents the write. In other
    buckets, that value stays as a sibling.
    """
    session.database.check_value(value)
    check_json(value, content_type)
    found = await session.get_before_write(key)
    if found.collection is not None or found.found != (seen is not None):
        return False
    context = found.context if seen is None else seen
    is_lww = session.store.bucket_properties(key[0]).conflicts == "lww"
    if is_lww and seen is not None and session.coordinates_edits(key):
        return await _put_if_unchanged(
            session, key, COUNTER, seen.clock, (string_with_type(value, content_type), KEEP_EXPIRY_CHANGE)
        )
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
    return await _try_conditional_write(
        session.put(PutRequest(*key, changes=(only_if_unchanged(name, read), *changes)))
    )


async def _try_conditional_write(write: Operation[object]) -> bool:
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


async def run_if_existence_matches(
    session: Session, key: Key, exists: bool | None, change: Callable[[Session], Operation[bool]]
) -> bool:
    """Run `change` if the key is present (`exists` is True) or absent (False) as the client expects. None skips the
    check. Returns False if nothing was written.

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
    """Set a member of a hash, set or sorted set. A score is given as text.

    Returns False if the key's existence does not match `exists` (see `run_if_existence_matches`), or if the member no
    longer has the value that the client has `seen`.
    """
    stored: ElementValue = value
    if kind == SORTED_SET:
        try:
            score = float(value or b"")
        except ValueError:
            score = float("nan")
        if isnan(score):
            raise CallerError("a score must be a number, such as 1 or -0.5")
        stored = encode_score(score)
    if seen is not None:
        found = await elements.look(session, key, kind, lambda members: members.named(kind + name), before_write=True)
        if not found or text_of(value_of(found)) != seen:
            return False
        if session.coordinates_edits(key):
            read = dict(sorted([element.dot for element in found]))
            return await _put_if_unchanged(session, key, kind + name, read, (Change(ASSIGN, kind + name, stored),))
    return await _change_if(session, key, exists, Change(ASSIGN, kind + name, stored))


async def add_element(session: Session, key: Key, element: bytes, exists: bool | None) -> bool:
    """Add an element to a HyperLogLog. Returns False if the key's existence does not match `exists`."""
    return await _change_if(session, key, exists, Change(RAISE, HYPERLOGLOG, registers_of([element])))


async def _change_if(session: Session, key: Key, exists: bool | None, change: Change) -> bool:
    """Apply `change` if the key's existence matches `exists`, which the coordinator checks in the same write. Returns
    False if it does not match."""
    if exists is None or session.workspace is not None:
        await elements.change(session, key, [change])
        return True
    if exists:
        return (await elements.change(session, key, [replace(change, conditions=IF_KEY_PRESENT)]))[0] is not None
    return await _try_conditional_write(elements.change(session, key, [ONLY_IF_ABSENT, change]))


async def change_element(session: Session, key: Key, index: bytes, seen: bytes, value: bytes | None) -> bool:
    """Replace a list element, or remove it if `value` is None. Returns False if the index now holds another element."""
    at = _parse_position(index)

    async def body(inside: Session) -> bool:
        found = await elements.look(inside, key, LIST, lambda members: members.slice(at, at + 1))
        if not found or found[0].value != seen:
            return False
        change = Change(REMOVE, found[0].name) if value is None else Change(ASSIGN, found[0].name, value)
        await inside.put(PutRequest(*key, changes=(change,)))
        return True

    return await atomically(session, [key], body)
