"""Lists keys, and pages of a key of any type, for the dashboard."""

from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

from quorate.base.errors import CallerError
from quorate.base.hyperloglog import estimate
from quorate.data import paged_reads
from quorate.data.glob import compile_glob, literal_prefix, matches
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.types import sorted_sets
from quorate.data.types.streams.stored import ID_MAX, Stream, id_text, parse_id
from quorate.dynamo.requests import GetResult
from quorate.interface.store import KeysRequest
from quorate.storage.element_types import Elements, ElementValue
from quorate.values.collections.members import Members
from quorate.values.collections.sorted_sets import SortedSet
from quorate.values.elements.elements import (
    HYPERLOGLOG,
    LIST,
    SORTED_SET,
    STREAM,
    value_of,
    values,
)
from quorate.values.expiry.fields import expiry_of

_SEARCHED_ROWS_MAX: Final = 2_000


class Row(NamedTuple):
    """One member of a collection, as the dashboard lists it."""

    name: bytes
    """A hash field, a set member, a list index or a stream id."""
    value: ElementValue | list[bytes]
    cursor: bytes
    """The cursor of the page that begins after this row."""
    expiry_ms: int = 0
    """When a hash field expires, or 0 if it has no TTL of its own."""
    place: bytes = b""
    """The stored name of a list element. Unlike its index, that stays the same when other elements come and go."""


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
            total, rows = len(members), _named_rows(members.slice(begin, begin + count + 1))
        hits = [row for row in rows[:count] if not text or _row_contains_text(row, kind, text)][: view.limit]
        last = hits[-1] if len(hits) == view.limit else rows[:count][-1] if rows else None
        return Contents(total, hits, None if last is None or last is rows[-1] else last.cursor)

    return await paged_reads.read_collection(session, key, found, reader)


def _named_rows(page: Elements) -> list[Row]:
    members = [(name[1:], tuple(versions)) for name, versions in groupby(page, attrgetter("name"))]
    return [Row(name, value_of(versions), name, expiry_of(versions)) for name, versions in members]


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
        rows = [Row(b"%d" % at, value, b"%d" % at, place=place) for at, (place, value) in enumerate(page, begin)]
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


def text_of(value: ElementValue) -> bytes | None:
    """Format a member's value for display."""
    if isinstance(value, int | float):
        return repr(value).removesuffix(".0").encode()
    assert value is None or isinstance(value, bytes)
    return value
