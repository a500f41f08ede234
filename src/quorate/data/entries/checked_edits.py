"""The dashboard's edits of keys of any type. Each returns False, and writes nothing, unless the key is as its user has
seen it. Only `expire_key` changes a TTL.

In a `conflicts=none` bucket, the check and the write are one transaction. In other buckets, the coordinator checks a
guard under the key's lease (`values.plain.conditional_writes`).
"""

from collections.abc import Callable
from math import isnan

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.hyperloglog import registers_of
from quorate.base.keyspace import is_same_bucket_epoch
from quorate.base.steps import Divided
from quorate.data.entries.browsing import text_of
from quorate.data.keys import Key
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions.runner import WatchedKeyChanged, atomically, atomically_if_possible, read_modify_write
from quorate.data.ttls import string_put
from quorate.data.typed import conditional_puts
from quorate.data.typed.json_check import check_json
from quorate.data.types import elements, expiry, generic
from quorate.data.types.streams import access
from quorate.data.types.streams import entries as stream_entries
from quorate.data.types.streams.stored import Id, Stream
from quorate.dynamo.versions.record import Context
from quorate.dynamo.versions.record_types import VersionVector
from quorate.dynamo.versions.version_vectors import covers
from quorate.storage.element_types import Elements
from quorate.values.elements.changes import (
    ALWAYS,
    ASSIGN,
    DELETE,
    IF_ABSENT,
    IF_KEY_PRESENT,
    IF_UNCHANGED,
    KEEP_EXPIRY_CHANGE,
    ONLY_IF_ABSENT,
    RAISE,
    REMOVE,
    REQUIRE_TYPE,
    Change,
    only_if_unchanged,
    string_with_type,
)
from quorate.values.elements.elements import (
    COUNTER,
    EXPIRY,
    HYPERLOGLOG,
    LIST,
    SORTED_SET,
    encode_score,
    value_of,
)
from quorate.values.expiry import fields
from quorate.values.requests import ChangeElements, PutRequest
from quorate.values.versions.contexts import own_expiry_of


async def save_string(session: Session, key: Key, value: bytes, content_type: str, seen: Context | None) -> bool:
    """Replace the string, counter or siblings that were read with the context `seen`, or create the key if that is
    None. Returns False, and writes nothing, if any client has written a value or deleted the key since.

    Only a majority can check that. Without one, a bucket with siblings takes a put with the context, which keeps the
    values that it has not seen. A counter does not, because the increments of others would be added to the new value.
    """
    session.database.check_value(value)
    check_json(value, content_type)
    found = await session.get_before_write(key)
    if found.collection is not None or found.found != (seen is not None):
        return False
    context = found.context if seen is None else seen
    if not is_same_bucket_epoch(context.key_hash, found.context.key_hash):
        return False
    request = string_put(key, value, content_type, own_expiry_of(found.siblings), session.now_ms(), context)
    if session.is_consensus_key(key):
        condition = IF_ABSENT if seen is None else IF_UNCHANGED
        return (await session.put(replace(request, context=seen, condition=condition))).done
    try:
        return await _put_string_if_unchanged(session, request, context, len(found.siblings))
    except Failed as error:
        keeps_siblings = session.store.bucket_properties(key[0]).conflicts == "siblings"
        if error.failure.kind != "unavailable" or not keeps_siblings or context.marks or found.context.marks:
            raise
    if not all(covers(context.clock, *one.dot) for one in found.siblings):
        return False
    return (await session.put(replace(request, keeps_expiry=found.found))).done


async def _put_string_if_unchanged(session: Session, request: PutRequest, seen: Context, siblings: int) -> bool:
    """Replace the key's `siblings` values in an always-writable bucket."""
    if siblings == 0:
        return await generic.create(session, request)
    if siblings == 1:
        # Unlike a condition, this guard tolerates a change of the TTL, and the new value gets that TTL.
        changes = (string_with_type(request.value, request.content_type), KEEP_EXPIRY_CHANGE)
        return await _put_if_unchanged(session, (request.bucket, request.key), COUNTER, seen.clock, changes)
    return (await conditional_puts.put(session, replace(request, condition=IF_UNCHANGED))).done


async def delete_key(session: Session, key: Key, seen: Context | None) -> bool:
    """Delete a key of any type. With `seen`, only if it exists, and has not changed since that context was read."""

    async def delete(inside: Session) -> object:
        return await inside.put(PutRequest(*key, delete=True))

    return await _write_whole_key(session, key, seen, delete, DELETE[0])


async def expire_key(session: Session, key: Key, expiry_ms: int, seen: Context | None) -> bool:
    """Set a key's expiry, or remove it with 0. `seen` works as for `delete_key`."""

    async def expire(inside: Session) -> object:
        return await expiry.change(inside, key, expiry_ms)

    return await _write_whole_key(session, key, seen, expire, Change(ASSIGN, EXPIRY, expiry_ms, IF_KEY_PRESENT))


async def _write_whole_key(
    session: Session, key: Key, seen: Context | None, write: Callable[[Session], Operation[object]], change: Change
) -> bool:
    """Run `write` unless the key differs from `seen`. An always-writable bucket has no transactions, so it gets the
    equivalent `change`, behind a guard."""
    if seen is None:
        await write(session)
        return True

    async def body(inside: Session) -> bool:
        if not (await inside.get(key)).found:
            return False
        await write(inside)
        return True

    if session.is_consensus_key(key):
        try:
            return await atomically(session, [key], body, {key: seen})
        except WatchedKeyChanged:
            return False
    found = await session.get_before_write(key)
    if not found.found or not is_same_bucket_epoch(seen.key_hash, found.context.key_hash):
        return False
    return await _put_if_unchanged(session, key, b"", seen.clock, (change,))


async def _put_if_unchanged(
    session: Session, key: Key, name: bytes, read: VersionVector, changes: tuple[Change, ...]
) -> bool:
    request = ChangeElements(*key, (only_if_unchanged(name, read), *changes))
    return await _try_conditional_write(session.put(request))


async def _try_conditional_write(write: Operation[object]) -> bool:
    """Run `write`, and return False if the coordinator finds that the condition in its first change fails."""
    try:
        await write
    except Failed as error:
        if error.failure.kind != "wrong type":
            raise
        return False
    return True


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
    """Set a member of a hash, set or sorted set. A score is given as text, and a field keeps its own TTL.

    Returns False if the key's existence does not match `exists` (see `run_if_existence_matches`), or if the member no
    longer has the value that the client has `seen`.
    """
    change = _assignment(kind, name, value)
    found = await _read_member(session, key, change.name)
    if value is not None and (expiry_ms := fields.expiry_of(found)):
        change = fields.assignment(change.name, value, expiry_ms)
    if seen is None:
        return await _change_if(session, key, exists, change)
    return await _change_seen_member(session, key, found, seen, change)


async def add_member(
    session: Session, key: Key, kind: bytes, name: bytes, value: bytes | None, exists: bool | None
) -> bool:
    """Like `set_member`, but returns False if the member exists."""
    change = _assignment(kind, name, value)
    if await _read_member(session, key, change.name):
        return False
    if exists is False or session.workspace is not None:
        return await _change_if(session, key, exists, change)
    # The guard takes the key's lease, so that two such requests run one after the other.
    change = replace(change, conditions=IF_ABSENT | (IF_KEY_PRESENT if exists else ALWAYS))
    return (await elements.change(session, key, [Change(REQUIRE_TYPE, kind), change]))[1] is not None


@read_modify_write
async def remove_member(session: Session, key: Key, kind: bytes, name: bytes, seen: bytes | None) -> bool:
    """Remove a member of a hash, set or sorted set. With `seen`, only if it has that value, which is empty in a set."""
    if seen is None:
        await elements.remove(session, key, kind, [name])
        return True
    found = await _read_member(session, key, kind + name)
    return await _change_seen_member(session, key, found, seen, Change(REMOVE, kind + name))


async def remove_stream_entry(session: Session, key: Key, entry_id: Id, seen: list[bytes] | None) -> bool:
    """With `seen`, the entry must have these fields and values: a new stream may have reused its id."""

    def remove(stream: Stream) -> Divided[bool]:
        if seen is not None and stream.fields(entry_id) != seen:
            return False
        yield from stream_entries.delete(stream, [entry_id])
        return True

    return await access.update(session, key, remove)


def _assignment(kind: bytes, name: bytes, value: bytes | None) -> Change:
    if kind != SORTED_SET:
        return Change(ASSIGN, kind + name, value)
    try:
        score = float(value or b"")
    except ValueError:
        score = float("nan")
    if isnan(score):
        raise CallerError("a score must be a number, such as 1 or -0.5")
    return Change(ASSIGN, kind + name, encode_score(score))


def _read_member(session: Session, key: Key, name: bytes) -> Operation[Elements]:
    return elements.look(session, key, name[:1], lambda members: members.named(name), before_write=True)


async def _change_seen_member(session: Session, key: Key, found: Elements, seen: bytes, change: Change) -> bool:
    """Apply `change` if the member's versions `found` have the value `seen`, and are still current."""
    if not found or (text_of(value_of(found)) or b"") != seen:
        return False
    if session.coordinates_edits(key):
        read = dict(sorted([element.dot for element in found]))
        return await _put_if_unchanged(session, key, change.name, read, (change,))
    await elements.change(session, key, [change])
    return True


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


async def change_element(
    session: Session, key: Key, at: int, seen: bytes, place: bytes | None, value: bytes | None
) -> bool:
    """Replace a list element, or remove it if `value` is None. Returns False if the index now holds another element.
    The `place` of its `browsing.Row` tells it from an equal neighbour."""

    async def body(inside: Session) -> bool:
        found = await elements.look(inside, key, LIST, lambda members: members.slice(at, at + 1))
        if not found or found[0].value != seen or place not in (None, found[0].name[1:]):
            return False
        change = Change(REMOVE, found[0].name) if value is None else Change(ASSIGN, found[0].name, value)
        await inside.put(ChangeElements(*key, (change,)))
        return True

    return await atomically(session, [key], body)
