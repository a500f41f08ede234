"""The handler for the dashboard's edits. Each edit says what its user has seen, and is refused if the key differs."""

from functools import partial
from typing import Annotated, Literal

import msgspec
from aiohttp import web

from quorate.api.arguments import content_type
from quorate.api.http.bodies import read_document
from quorate.api.http.call import Call
from quorate.api.http.documents import Name, Seconds, bytes_of
from quorate.api.http.handlers.elements import COLLECTION_TYPES_BY_NAME
from quorate.api.http.handlers.entries import requested_key
from quorate.api.http.handlers.retries import run_once
from quorate.api.http.problems import Problem
from quorate.base.errors import CallerError
from quorate.base.limits import HTTP_DOCUMENT_BYTES_MAX
from quorate.data.entries import checked_edits
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.typed.typed_values import is_typed
from quorate.data.types import lists
from quorate.data.types.streams import access
from quorate.data.types.streams import entries as stream_entries
from quorate.data.types.streams.stored import parse_id
from quorate.dynamo.versions.record import Context
from quorate.values.versions.context_tokens import decode_context


class _Edit(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="action"):
    pass


class SaveEdit(_Edit, frozen=True, tag="save"):
    """Replace the values that were read with `context`, unless they have changed, and keep the TTL. Without a context,
    create the key."""

    value: Name
    content_type: str = ""
    context: str | None = None


class SetEdit(_Edit, frozen=True, tag="set"):
    """Set a field or a score, or add a member. With `seen`, only if it still has that value. With `new`, only if it
    is absent.

    With `exists`, only if the key exists (true) or does not (false).
    """

    type: Literal["hash", "set", "sorted-set", "hyperloglog"]
    name: Name
    value: Name = ""
    seen: Name | None = None
    exists: bool | None = None
    new: bool = False


class RemoveEdit(_Edit, frozen=True, tag="remove"):
    """Remove a field, a member or a stream's entry. With `seen`, only if it still has that value, which is empty in a
    set."""

    type: Literal["hash", "set", "sorted-set", "stream"]
    name: Name
    seen: Name | list[Name] | None = None


class AppendEdit(_Edit, frozen=True, tag="append"):
    """Append elements to a list, or an entry with these fields and values to a stream. `exists` works as for `set`."""

    type: Literal["list", "stream"]
    values: Annotated[list[Name], msgspec.Meta(min_length=1, max_length=1_000)]
    exists: bool | None = None


class ElementEdit(_Edit, frozen=True, tag="element"):
    """Replace a list's element, or remove it if `value` is null, provided that the element at `index` still equals
    `seen`, and has the `id` that it was read with."""

    index: Annotated[int, msgspec.Meta(ge=0, le=1 << 40)]
    seen: Name
    value: Name | None
    id: Annotated[str, msgspec.Meta(pattern="^([0-9a-f]{2})+$")] | None = None


class ExpireEdit(_Edit, frozen=True, tag="expire"):
    """Set the seconds until the key expires. With 0, it never expires. `context` works as for `delete`."""

    ttl: Seconds
    context: str | None = None


class DeleteEdit(_Edit, frozen=True, tag="delete"):
    """Delete the key. With `context`, only if it exists, and has not changed since it was read with that context."""

    context: str | None = None


Edit = SaveEdit | SetEdit | RemoveEdit | AppendEdit | ElementEdit | ExpireEdit | DeleteEdit


class EditRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One change of a key. Only `expire` changes its TTL."""

    edit: Edit


async def edit_entry(call: Call) -> web.StreamResponse:
    request = await read_document(call, EditRequest, 2 * call.server.value_bytes_max + HTTP_DOCUMENT_BYTES_MAX)
    call.check_written_key(requested_key(call))

    async def write() -> web.StreamResponse:
        if not await call.perform(lambda session: _apply_edit(session, requested_key(call), request.edit)):
            detail = "the key already exists, or has changed or expired since it was read. Read it again"
            raise Problem("condition-not-met", detail, outcome="not done")
        return web.Response(status=204)

    return await run_once(call, request, write)


async def _apply_edit(session: Session, key: Key, edit: Edit) -> bool:
    """Apply an edit. Returns False if the key is not in the state that the edit expects."""
    match edit:
        case SaveEdit():
            kind = content_type(edit.content_type.encode(), "content_type")
            if is_typed(kind):
                raise CallerError("this content type is reserved for collections. Choose another")
            return await checked_edits.save_string(session, key, bytes_of(edit.value), kind, _context_of(edit))
        case ElementEdit():
            value = None if edit.value is None else _validate_value(session, edit.value)
            place = None if edit.id is None else bytes.fromhex(edit.id)
            return await checked_edits.change_element(session, key, edit.index, bytes_of(edit.seen), place, value)
        case SetEdit():
            return await checked_edits.run_if_existence_matches(
                session, key, edit.exists, partial(_apply_set_edit, key, edit)
            )
        case AppendEdit():
            return await checked_edits.run_if_existence_matches(
                session, key, edit.exists, partial(_apply_append_edit, key, edit)
            )
        case RemoveEdit():
            return await _apply_remove_edit(session, key, edit)
        case ExpireEdit():
            expiry_ms = edit.ttl and session.now_ms() + 1000 * edit.ttl
            return await checked_edits.expire_key(session, key, expiry_ms, _context_of(edit))
        case DeleteEdit():
            return await checked_edits.delete_key(session, key, _context_of(edit))


def _context_of(edit: SaveEdit | ExpireEdit | DeleteEdit) -> Context | None:
    return None if edit.context is None else decode_context(edit.context)


async def _apply_remove_edit(session: Session, key: Key, edit: RemoveEdit) -> bool:
    name, seen = bytes_of(edit.name), edit.seen
    if edit.type == "stream" and (seen is None or isinstance(seen, list)):
        fields = None if seen is None else list(map(bytes_of, seen))
        return await checked_edits.remove_stream_entry(session, key, parse_id(name), fields)
    if edit.type == "stream" or isinstance(seen, list):
        raise CallerError("`seen` is a list for a stream's entry, and a single value for other types")
    kind = COLLECTION_TYPES_BY_NAME[edit.type]
    return await checked_edits.remove_member(session, key, kind, name, None if seen is None else bytes_of(seen))


async def _apply_set_edit(key: Key, edit: SetEdit, session: Session) -> bool:
    name = bytes_of(edit.name)
    if edit.type == "hyperloglog":
        return await checked_edits.add_element(session, key, name, edit.exists)
    kind = COLLECTION_TYPES_BY_NAME[edit.type]
    seen = None if edit.seen is None else bytes_of(edit.seen)
    value = None if edit.type == "set" else _validate_value(session, edit.value)
    if edit.new:
        return await checked_edits.add_member(session, key, kind, name, value, edit.exists)
    return await checked_edits.set_member(session, key, kind, name, value, seen, edit.exists)


async def _apply_append_edit(key: Key, edit: AppendEdit, session: Session) -> bool:
    values = [_validate_value(session, one) for one in edit.values]
    if edit.type == "list":
        await lists.push(session, key, values, left=False)
    elif len(values) % 2:
        raise CallerError("a stream entry needs a value for each field")
    else:
        await access.update(session, key, lambda stream: stream_entries.add(stream, stream_entries.NewId(), values))
    return True


def _validate_value(session: Session, name: Name) -> bytes:
    value = bytes_of(name)
    session.database.check_value(value)
    return value
