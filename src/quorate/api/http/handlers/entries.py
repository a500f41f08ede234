"""Handlers for the dashboard's key browser: keys with their types and sizes, and a page of one key's contents.

The key is a query parameter, because browsers cannot send the path segments `.` and `..`.
"""

from functools import partial
from typing import Final

import msgspec
from aiohttp import web
from msgspec.structs import replace

from quorate.api.http import parameters as p
from quorate.api.http.call import Call, json_response
from quorate.api.http.documents import Name, SiblingDocument, name_of
from quorate.api.http.handlers.siblings import documents_of
from quorate.base.keyspace import canonical_name, split_name
from quorate.data import listing
from quorate.data.entries import browsing
from quorate.data.fan_out import read_each
from quorate.data.key_patterns import KeyPattern
from quorate.data.keys import Key
from quorate.data.rights import Need
from quorate.data.session import Session
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import Sibling
from quorate.values.key_summary import summary_of
from quorate.values.versions.context_tokens import encode_context

PREVIEW_BYTES: Final = 200
ROWS_DEFAULT: Final = 100
KEY_PARAMETER: Final = replace(p.KEY, place="query", description="The key; the empty key by default.")
AFTER_PARAMETER: Final = p.Parameter("after", "query", "The `after` of the previous page.")
MATCH_PARAMETER: Final = p.key_part_parameter("match", "Only keys that match this pattern, as in SCAN.")
CONTAINS_PARAMETER: Final = p.key_part_parameter(
    "contains", "Only members whose name or value contains this text. A page may then be short or empty."
)
REVERSE_PARAMETER: Final = replace(p.REVERSE, description="`true`: begin at the end of a sorted set, list or stream.")


class EntrySummary(msgspec.Struct, frozen=True):
    """A key in a listing. `size_bytes` is what `MEMORY USAGE` reports, and `ttl_ms` is null if the key never
    expires."""

    key: Name
    type: str
    size_bytes: int
    ttl_ms: int | None
    siblings: int
    preview: str
    bucket: Name
    redis_name: Name


class EntriesDocument(msgspec.Struct, frozen=True):
    """A page of a bucket's keys. It may be short or empty, and still have a cursor."""

    entries: list[EntrySummary]
    cursor: str | None


class MemberRow(msgspec.Struct, frozen=True):
    """A field with its value, a member with its score, an index with its element, or an entry's id with its fields."""

    name: Name
    value: Name | list[Name] | None
    ttl_ms: int | msgspec.UnsetType = msgspec.UNSET
    """Present if a hash field has its own TTL."""
    id: str | msgspec.UnsetType = msgspec.UNSET
    """Identifies a list element while its index changes."""


class EntryDocument(msgspec.Struct, frozen=True):
    """What a key holds: the siblings of a string, or a page of members. The type of an absent key is `none`.

    A sorted set is ordered by score.
    """

    type: str
    size_bytes: int
    ttl_ms: int | None
    context: str
    count: int
    siblings: list[SiblingDocument]
    members: list[MemberRow]
    after: Name | None
    redis_name: Name


async def list_entries(call: Call) -> web.StreamResponse:
    option = call.options.get
    wanted = option("prefix", b""), option("limit", ROWS_DEFAULT), option("cursor", "")

    async def read(session: Session) -> EntriesDocument:
        return await _summarise_keys(
            session, *await browsing.keys(session, call.path["bucket"], option("match", b"*"), *wanted)
        )

    return json_response(await call.perform(read))


async def find_entries(call: Call) -> web.StreamResponse:
    """List the keys of all buckets whose Redis names match a pattern."""
    option = call.options.get
    pattern = KeyPattern(option("match", b"*"), None, call.server.store.gate.table_buckets())
    if pattern.bucket:
        call.check_right(Need.READ, pattern.bucket)

    async def read(session: Session) -> EntriesDocument:
        names, cursor = await listing.scan(session, pattern, option("cursor", ""), option("limit", ROWS_DEFAULT), "")
        return await _summarise_keys(session, list(map(split_name, names)), cursor)

    return json_response(await call.perform(read))


async def _summarise_keys(session: Session, keys: list[Key], cursor: str) -> EntriesDocument:
    found = await read_each(session, keys, session.get, partial(_summarise_key, session))
    return EntriesDocument([one for one in found if one.type != "none"], cursor or None)


def _summarise_key(session: Session, key: Key, found: GetResult) -> EntrySummary:
    kind, size_bytes, expiry_ms = summary_of(key[1], found)
    preview = found.siblings[-1].value[:PREVIEW_BYTES].decode(errors="replace") if found.siblings else ""
    ttl_ms, names = _remaining_ttl_ms(session, expiry_ms), (name_of(key[0]), name_of(canonical_name(*key)))
    return EntrySummary(name_of(key[1]), kind, size_bytes, ttl_ms, len(found.siblings), preview, *names)


def _remaining_ttl_ms(session: Session, expiry_ms: int) -> int | None:
    return max(0, expiry_ms - session.now_ms()) if expiry_ms else None


async def get_entry(call: Call) -> web.StreamResponse:
    key, option = requested_key(call), call.options.get
    view = browsing.View(
        option("after"), option("limit", ROWS_DEFAULT), option("contains", b""), option("reverse", False)
    )

    async def read(session: Session) -> EntryDocument:
        found = await session.get(key)
        kind, size_bytes, expiry_ms = summary_of(key[1], found)
        page = await browsing.contents(session, key, found, view)
        return EntryDocument(
            kind,
            size_bytes,
            _remaining_ttl_ms(session, expiry_ms),
            encode_context(found.context),
            page.total,
            _sibling_documents(found.siblings),
            [_to_member_row(session, row) for row in page.rows],
            None if page.after is None else name_of(page.after),
            name_of(canonical_name(*key)),
        )

    return json_response(await call.perform(read))


def _sibling_documents(siblings: list[Sibling]) -> list[SiblingDocument]:
    """Convert siblings to documents. A missing content type is not replaced by the default, because the dashboard would
    then store that default when it saves an edit."""
    pairs = zip(documents_of(siblings), siblings, strict=True)
    return [replace(document, content_type=sibling.content_type) for document, sibling in pairs]


def _to_member_row(session: Session, row: browsing.Row) -> MemberRow:
    name, value = name_of(row.name), row.value
    if isinstance(value, list):
        return MemberRow(name, [name_of(part) for part in value])
    text = browsing.text_of(value)
    ttl_ms = _remaining_ttl_ms(session, row.expiry_ms) or msgspec.UNSET
    return MemberRow(name, None if text is None else name_of(text), ttl_ms, row.place.hex() or msgspec.UNSET)


def requested_key(call: Call) -> Key:
    return call.path["bucket"], call.options.get("key", b"")
