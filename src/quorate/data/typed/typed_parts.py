"""Exports and imports a collection that is too large for one typed value, as a series of parts.

Each part is a typed value with some of the members. The first part replaces the key, and later parts add to it. As in a
scan, a member that exists throughout the export is in exactly one part.

A later part identifies its collection by the time of the first part, and the coordinator checks that in the write. So a
part cannot revive a deleted or expired collection, or join a new one. Clients may already pop members during an import.

In an always-writable bucket, another node can coordinate a concurrent delete, so the check is repeated after the write.
"""

from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError, Failure
from quorate.base.keyspace import is_same_key
from quorate.base.limits import MIB
from quorate.data import paged_reads, slices
from quorate.data.failures import Failed
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.typed.typed_values import as_typed_put, is_typed, siblings_of
from quorate.data.types import elements as collections
from quorate.data.types.elements import WRONG_TYPE
from quorate.data.types.streams.stored import ENTRY_NAME_BOUNDS, HEAD
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.dotted_version_vectors import FOREIGN_CONTEXT_ERROR
from quorate.dynamo.versions.record import Context, Element, Elements, Sibling
from quorate.values.collections.members import Members
from quorate.values.elements.changes import CONTINUED, NOT_CONTINUED_ERROR, Change, only_if_continued
from quorate.values.elements.elements import EXPIRY, LIST, STREAM
from quorate.values.pages import layout
from quorate.values.plain.operations import OUTCOME_FORGOTTEN
from quorate.values.requests import ChangeElements, PutRequest

_PART_MEMBERS_MAX: Final = 4_096
_PART_BYTES: Final = MIB
_MEMBERS_PER_READ: Final = 4
"""How many members are read at a time. The number is small because each member may be megabytes long."""


class Part(NamedTuple):
    value: Sibling
    members: int
    cursor: bytes
    """The cursor of the next part. Empty for the last part."""


async def get(session: Session, key: Key, cursor: bytes) -> Part | None:
    """Read the part at `cursor`, which is empty for the first. Returns None if nothing is left."""
    found = await session.get(key)
    if found.siblings:
        raise Failed(WRONG_TYPE)
    if found.collection is None:
        return None
    kind = found.collection.elements[0].name[:1]
    if cursor and cursor[:1] != kind:
        raise Failed(WRONG_TYPE)
    read = _read_stream_part if kind == STREAM else _read_part
    elements, cursor = await paged_reads.read_collection(session, key, found, lambda members: read(members, cursor))
    if not elements:
        return None
    (value,) = siblings_of(replace(found, collection=replace(found.collection, elements=elements)))
    return Part(value, len(Members(elements)), cursor)


def _read_part(members: Members, cursor: bytes, end: int = -1) -> tuple[Elements, bytes]:
    begin = at = members.index(cursor)
    end = len(members) if end < 0 else end
    elements, size_bytes = list[Element](), 0
    while at < min(end, begin + _PART_MEMBERS_MAX) and size_bytes < _PART_BYTES:
        more = members.slice(at, min(at + _MEMBERS_PER_READ, end))
        elements += more
        size_bytes += layout.size_of(more)
        at += _MEMBERS_PER_READ
    return tuple(elements), elements[-1].name + b"\0" if at < end else b""


def _read_stream_part(members: Members, cursor: bytes) -> tuple[Elements, bytes]:
    """Read a part of a stream. Every part includes the stream's metadata (`HEAD`). All consumer groups go into the last
    part, because groups, consumers and pending entries refer to each other."""
    first, after = ENTRY_NAME_BOUNDS
    if cursor >= after:
        return members.between(STREAM, first) + members.between(after, STREAM + b"\xff"), b""
    entries, cursor = _read_part(members, max(cursor, first), members.index(after))
    return entries + members.named(HEAD), cursor or after


async def put(session: Session, request: PutRequest, members_before: int, is_retry: bool = False) -> bool:
    """Import a part after the first, by adding its members. Returns False if the coordinator could not check that the
    key still holds the collection that the first part created.

    `members_before` counts the members of all earlier parts. `request.context` is the context of the first part, or
    None to continue whatever the key holds. A retry writes nothing if an earlier attempt was applied, because clients
    may have changed those members since.
    """
    if not is_typed(request.content_type):
        raise CallerError("KV.PUTPART needs the content type of a hash, list, set, sorted set or stream")
    key = (request.bucket, request.key)
    is_consensus_key = session.is_consensus_key(key)
    whole = await slices.run_in_steps(
        session, as_typed_put(replace(request, context=None), session.now_ms(), is_consensus_key)
    )
    moved = (_shift_list_position(change, members_before) for change in whole.changes[1:] if change.name != EXPIRY)
    changes = await slices.collect_in_steps(session, moved)
    if not changes:
        return True
    kind = whole.changes[0].name
    found, has_enough = await _read_and_check_size(
        session, key, kind, members_before if is_retry else min(1, members_before)
    )
    if not found.found and not members_before and request.context is None:
        # No earlier part had members, so this one creates the key and sets its TTL.
        await session.put(replace(whole, changes=whole.changes[1:]))
        return True
    condition = only_if_continued(kind, _time_of_first_part(session, request.context or found.context, found))
    if not (is_retry and await _was_added(session, whole, changes)):
        if not has_enough:
            raise Failed(
                OUTCOME_FORGOTTEN if is_retry else Failure("caller", NOT_CONTINUED_ERROR, code=Code.COLLECTION_REPLACED)
            )
        is_checked = await _write_part(session, whole, (condition, *changes), is_retry)
        if is_consensus_key:
            return is_checked
    return await _write_part(session, whole, (condition,), is_retry)


def _time_of_first_part(session: Session, first: Context, found: GetResult) -> int:
    """Return the time of the first part. Raises `CallerError` if `first` belongs to another key or bucket epoch."""
    if first.key_hash != found.context.key_hash and session.workspace is None:
        if is_same_key(first.key_hash, found.context.key_hash):
            raise CodedError(NOT_CONTINUED_ERROR, Code.COLLECTION_REPLACED)
        raise CallerError(FOREIGN_CONTEXT_ERROR)
    return first.time


async def _write_part(session: Session, whole: ChangeElements, changes: tuple[Change, ...], is_retry: bool) -> bool:
    """Write `changes`, the first of which is an `only_if_continued` guard. Returns True if the coordinator was able to
    check that guard."""
    try:
        return (await session.put(replace(whole, changes=changes))).outcomes[0] == CONTINUED
    except Failed as error:
        if is_retry and error.failure.kind == "caller":  # An earlier attempt may have been applied.
            raise Failed(replace(error.failure, kind="unknown")) from None
        raise


async def _read_and_check_size(session: Session, key: Key, kind: bytes, members_before: int) -> tuple[GetResult, bool]:
    """Read the key. Returns the result, and whether the key has at least `members_before` members."""

    async def judged(found: GetResult) -> tuple[GetResult, bool]:
        collections.check_type(found, kind)
        size = await paged_reads.read_collection(session, key, found, len)
        # Each part of a stream repeats its metadata element, so `members_before` may be up to twice the true count.
        return found, (2 * size if kind == STREAM else size) >= members_before

    result = await judged(await session.get_before_write(key))
    if not result[1]:
        # Ask all replicas. After a write with a low `w` or with fallbacks, only a few may have the previous part.
        with suppress(Failed):
            return await judged(await session.get(key, session.store.bucket_properties(key[0]).n))
    return result


async def _was_added(session: Session, whole: ChangeElements, changes: list[Change]) -> bool:
    """True if an earlier attempt has added this part's members. Raises `Failed` if too few are present to be sure."""
    key, kind = (whole.bucket, whole.key), whole.changes[0].name
    members = await slices.collect_in_steps(session, (one.name[1:] for one in changes if one.name != HEAD))
    present = sum(map(bool, await collections.look_up_members(session, key, kind, members, before_write=True)))
    if 0 < 2 * present <= len(members):
        raise Failed(OUTCOME_FORGOTTEN)
    return present > 0 or not members


def _shift_list_position(change: Change, places: int) -> Change:
    if change.name[:1] != LIST:
        return change
    return replace(change, name=LIST + (int.from_bytes(change.name[1:], "big") + places).to_bytes(8, "big"))
