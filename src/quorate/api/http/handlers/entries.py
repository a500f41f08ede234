"""Handlers for the dashboard's key browser: keys with their types and sizes, a page of one key's contents, and edits.

The key is a query parameter, because browsers cannot send the path segments `.` and `..`.
"""

from __future__ import annotations

from functools import partial
from typing import Annotated, Final, Literal

import msgspec
from aiohttp import web
from msgspec.structs import replace

from quorate.api.arguments import content_type
from quorate.api.http import parameters as p
from quorate.api.http.bodies import read_document
from quorate.api.http.call import Call, json_response
from quorate.api.http.documents import Name, Seconds, SiblingDocument, bytes_of, name_of
from quorate.api.http.handlers.elements import COLLECTION_TYPES_BY_NAME
from quorate.api.http.handlers.retries import run_once
from quorate.api.http.handlers.siblings import documents_of
from quorate.api.http.problems import Problem
from quorate.base.errors import CallerError
from quorate.base.keyspace import canonical_name, split_name
from quorate.base.limits import HTTP_DOCUMENT_BYTES_MAX
from quorate.data import entries, listing
from quorate.data.fan_out import for_each
from quorate.data.key_patterns import KeyPattern
from quorate.data.keys import Key
from quorate.data.rights import Need
from quorate.data.session import Session
from quorate.data.typed.typed_values import is_typed
from quorate.data.types import elements, expiry, lists
from quorate.data.types.streams import access
from quorate.data.types.streams import entries as stream_entries
from quorate.data.types.streams.stored import parse_id
from quorate.dynamo.versions.record import Sibling
from quorate.values.key_summary import summary_of
from quorate.values.requests import PutRequest
from quorate.values.versions.context_tokens import decode_context, encode_context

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


class _Edit(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="action"):
    pass


class SaveEdit(_Edit, frozen=True, tag="save"):
    """Replace the values that were read with `context`, and keep the TTL. Without a context, create the key."""

    value: Name
    content_type: str = ""
    context: str | None = None


class SetEdit(_Edit, frozen=True, tag="set"):
    """Set a field or a score, or add a member. With `seen`, only if it still has that value.

    With `exists`, only if the key exists (true) or does not (false).
    """

    type: Literal["hash", "set", "sorted-set", "hyperloglog"]
    name: Name
    value: Name = ""
    seen: Name | None = None
    exists: bool | None = None


class RemoveEdit(_Edit, frozen=True, tag="remove"):
    """Remove a field, a member or a stream's entry."""

    type: Literal["hash", "set", "sorted-set", "stream"]
    name: Name


class AppendEdit(_Edit, frozen=True, tag="append"):
    """Append elements to a list, or an entry with these fields and values to a stream. `exists` works as for `set`."""

    type: Literal["list", "stream"]
    values: Annotated[list[Name], msgspec.Meta(min_length=1, max_length=1_000)]
    exists: bool | None = None


class ElementEdit(_Edit, frozen=True, tag="element"):
    """Replace a list's element, or remove it if `value` is null, provided that the element at `index` still equals
    `seen`."""

    index: Annotated[int, msgspec.Meta(ge=0, le=1 << 40)]
    seen: Name
    value: Name | None


class ExpireEdit(_Edit, frozen=True, tag="expire"):
    """Set the seconds until the key expires. With 0, it never expires."""

    ttl: Seconds


class DeleteEdit(_Edit, frozen=True, tag="delete"):
    """Delete the key."""


class EditRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One change of a key. Only `expire` changes its TTL."""

    edit: SaveEdit | SetEdit | RemoveEdit | AppendEdit | ElementEdit | ExpireEdit | DeleteEdit


async def list_entries(call: Call) -> web.StreamResponse:
    option = call.options.get
    wanted = option("prefix", b""), option("limit", ROWS_DEFAULT), option("cursor", "")

    async def read(session: Session) -> EntriesDocument:
        return await _summarise_keys(
            session, *await entries.keys(session, call.path["bucket"], option("match", b"*"), *wanted)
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
    found = await for_each(session, keys, partial(_summarise_key, session))
    return EntriesDocument([one for one in found if one.type != "none"], cursor or None)


async def _summarise_key(session: Session, key: Key) -> EntrySummary:
    found = await session.get(key)
    kind, size_bytes, expiry_ms = summary_of(key[1], found)
    preview = found.siblings[-1].value[:PREVIEW_BYTES].decode(errors="replace") if found.siblings else ""
    ttl_ms, names = _remaining_ttl_ms(session, expiry_ms), (name_of(key[0]), name_of(canonical_name(*key)))
    return EntrySummary(name_of(key[1]), kind, size_bytes, ttl_ms, len(found.siblings), preview, *names)


def _remaining_ttl_ms(session: Session, expiry_ms: int) -> int | None:
    return max(0, expiry_ms - session.now_ms()) if expiry_ms else None


async def get_entry(call: Call) -> web.StreamResponse:
    key, option = _requested_key(call), call.options.get
    view = entries.View(
        option("after"), option("limit", ROWS_DEFAULT), option("contains", b""), option("reverse", False)
    )

    async def read(session: Session) -> EntryDocument:
        found = await session.get(key)
        kind, size_bytes, expiry_ms = summary_of(key[1], found)
        page = await entries.contents(session, key, found, view)
        return EntryDocument(
            kind,
            size_bytes,
            _remaining_ttl_ms(session, expiry_ms),
            encode_context(found.context),
            page.total,
            _sibling_documents(found.siblings),
            [_to_member_row(row) for row in page.rows],
            None if page.after is None else name_of(page.after),
            name_of(canonical_name(*key)),
        )

    return json_response(await call.perform(read))


def _sibling_documents(siblings: list[Sibling]) -> list[SiblingDocument]:
    """Convert siblings to documents. A missing content type is not replaced by the default, because the dashboard would
    then store that default when it saves an edit."""
    pairs = zip(documents_of(siblings), siblings, strict=True)
    return [replace(document, content_type=sibling.content_type) for document, sibling in pairs]


def _to_member_row(row: entries.Row) -> MemberRow:
    name, value = name_of(row.name), row.value
    if isinstance(value, list):
        return MemberRow(name, [name_of(part) for part in value])
    text = entries.text_of(value)
    return MemberRow(name, None if text is None else name_of(text))


async def edit_entry(call: Call) -> web.StreamResponse:
    request = await read_document(call, EditRequest, 2 * call.server.value_bytes_max + HTTP_DOCUMENT_BYTES_MAX)
    call.check_written_key(_requested_key(call))

    async def write() -> web.StreamResponse:
        if not await call.perform(lambda session: _apply_edit(session, _requested_key(call), request.edit)):
            detail = "the key already exists, or has changed or expired since it was read. Read it again"
            raise Problem("condition-not-met", detail, outcome="not done")
        return web.Response(status=204)

    return await run_once(call, request, write)


async def _apply_edit(session: Session, key: Key, edit: _Edit) -> bool:
    """Apply an edit. Returns False if the key is not in the state that the edit expects."""
    match edit:
        case SaveEdit():
            kind = content_type(edit.content_type.encode(), "content_type")
            if is_typed(kind):
                raise CallerError("this content type is reserved for collections. Choose another")
            seen = None if edit.context is None else decode_context(edit.context)
            return await entries.save_string(session, key, bytes_of(edit.value), kind, seen)
        case ElementEdit():
            value = None if edit.value is None else _validate_value(session, edit.value)
            return await entries.change_element(session, key, b"%d" % edit.index, bytes_of(edit.seen), value)
        case SetEdit():
            return await entries.run_if_existence_matches(
                session, key, edit.exists, partial(_apply_set_edit, key, edit)
            )
        case AppendEdit():
            return await entries.run_if_existence_matches(
                session, key, edit.exists, partial(_apply_append_edit, key, edit)
            )
        case RemoveEdit(type="stream"):
            ids = [parse_id(bytes_of(edit.name))]
            await access.update(session, key, lambda stream: stream_entries.delete(stream, ids))
        case RemoveEdit():
            await elements.remove(session, key, COLLECTION_TYPES_BY_NAME[edit.type], [bytes_of(edit.name)])
        case ExpireEdit():
            await expiry.change(session, key, edit.ttl and session.now_ms() + 1000 * edit.ttl)
        case _:
            await session.put(PutRequest(*key, delete=True))
    return True


async def _apply_set_edit(key: Key, edit: SetEdit, session: Session) -> bool:
    name = bytes_of(edit.name)
    if edit.type == "hyperloglog":
        return await entries.add_element(session, key, name, edit.exists)
    kind = COLLECTION_TYPES_BY_NAME[edit.type]
    seen = None if edit.seen is None else bytes_of(edit.seen)
    value = None if edit.type == "set" else _validate_value(session, edit.value)
    return await entries.set_member(session, key, kind, name, value, seen, edit.exists)


async def _apply_append_edit(key: Key, edit: AppendEdit, session: Session) -> bool:
    values = [_validate_value(session, one) for one in edit.values]
    if edit.type == "list":
        await lists.push(session, key, values, left=False)
    elif len(values) % 2:
        raise CallerError("a stream entry needs a value for each field")
    else:
        await access.update(session, key, lambda stream: stream_entries.add(stream, stream_entries.NewId(), values))
    return True


def _requested_key(call: Call) -> Key:
    return call.path["bucket"], call.options.get("key", b"")


def _validate_value(session: Session, name: Name) -> bytes:
    value = bytes_of(name)
    session.database.check_value(value)
    return value
