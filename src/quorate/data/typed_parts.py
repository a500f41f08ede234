"""A collection that is too large for one typed value (`typed_values`), as a series of them: for export and import.

Each part has the form of a typed value, with some of the members. The first part replaces what the key holds, and the
others add to it. As in a scan, a member that exists from the first part to the last is in exactly one.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.core.cells import LIST, STREAM
from quorate.core.changes import CLEAR, Change
from quorate.core.errors import CallerError
from quorate.core.limits import MIB
from quorate.core.operations import FORGOTTEN
from quorate.core.pages import layout
from quorate.core.pages.members import Members
from quorate.core.record import Cell, Cells, Sibling
from quorate.core.store import Failure, PutRequest
from quorate.data import paged_reads, slices
from quorate.data.failures import Failed
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.typed_values import as_typed_put, is_typed, siblings_of
from quorate.data.types import cells as collections
from quorate.data.types.cells import WRONG_TYPE
from quorate.data.types.streams.stored import ENTRIES, HEAD

_PART_MEMBERS: Final = 4_096
_PART_BYTES: Final = MIB
_STEP: Final = 4
"""Members that are read at once. Each may have megabytes."""


class Part(NamedTuple):
    value: Sibling
    members: int
    cursor: bytes
    """Where the next part begins; empty: this is the last."""


async def get(session: Session, key: Key, cursor: bytes) -> Part | None:
    """The part at `cursor`, which is empty for the first. None: nothing is left."""
    found = await session.get(key)
    if found.siblings:
        raise Failed(WRONG_TYPE)
    if found.collection is None:
        return None
    kind = found.collection.cells[0].name[:1]
    if cursor and cursor[:1] != kind:
        raise Failed(WRONG_TYPE)
    read = _stream_part if kind == STREAM else _part
    cells, cursor = await paged_reads.look(session, key, found, lambda members: read(members, cursor))
    if not cells:
        return None
    (value,) = siblings_of(replace(found, collection=replace(found.collection, cells=cells)))
    return Part(value, len(Members(cells)), cursor)


def _part(members: Members, cursor: bytes, end: int = -1) -> tuple[Cells, bytes]:
    begin = at = members.index(cursor)
    end = len(members) if end < 0 else end
    cells, size_bytes = list[Cell](), 0
    while at < min(end, begin + _PART_MEMBERS) and size_bytes < _PART_BYTES:
        more = members.slice(at, min(at + _STEP, end))
        cells += more
        size_bytes += layout.size_of(more)
        at += _STEP
    return tuple(cells), cells[-1].name + b"\0" if at < end else b""


def _stream_part(members: Members, cursor: bytes) -> tuple[Cells, bytes]:
    """Each part has the head. The groups come last, in one part, because their cells refer to each other."""
    first, after = ENTRIES
    if cursor >= after:
        return members.between(STREAM, first) + members.between(after, STREAM + b"\xff"), b""
    entries, cursor = _part(members, max(cursor, first), members.index(after))
    return entries + members.named(HEAD), cursor or after


async def put(session: Session, request: PutRequest, members_before: int, is_retry: bool = False) -> None:
    """Add the members of a later part. `members_before`: in all earlier parts.

    A retry writes nothing if an earlier attempt was applied, because clients may have changed those members since.
    """
    if not is_typed(request.content_type):
        raise CallerError("a part needs the content type of a hash, list, set, sorted set or stream")
    is_register = session.is_register((request.bucket, request.key))
    whole = await slices.stepped(session, as_typed_put(request, session.now_ms(), is_register))
    moved = (_moved(change, members_before) for change in whole.changes if change.action != CLEAR)
    changes = await slices.collected(session, moved)
    if changes and not (is_retry and await _was_added(session, whole, changes, members_before)):
        await session.put(replace(whole, changes=tuple(changes)))


async def _was_added(session: Session, whole: PutRequest, changes: list[Change], members_before: int) -> bool:
    """A part is one write, so the key has had all its members or none. Raises `Failed` if it does not show which."""
    key, kind = (whole.bucket, whole.key), whole.changes[0].name
    own = (one.name[1:] for one in changes if one.name[:1] == kind and one.name != HEAD)
    members = await slices.collected(session, own)
    present = sum(map(bool, await collections.named(session, key, kind, members, before_write=True)))
    if 2 * present > len(members) or not members:
        return True
    size = await collections.look(session, key, kind, len, before_write=True)
    if present or size < (1 if kind == STREAM else members_before):  # Each part of a stream counts its head.
        raise Failed(Failure("unknown", FORGOTTEN))
    return False


def _moved(change: Change, places: int) -> Change:
    if change.name[:1] != LIST:
        return change
    return replace(change, name=LIST + (int.from_bytes(change.name[1:], "big") + places).to_bytes(8, "big"))
