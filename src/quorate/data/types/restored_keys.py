"""Returns single keys to the values that they have in a backup.

A backup's record cannot simply be merged, because the mistaken write is newer, and would win. So `quorate restore`
loads the records into a staged epoch of the bucket, and this module copies their values from there, as new writes.
Indexes, feeds, quotas and other regions treat those like any client's.

The check that a key is unchanged is part of the write. In an always-writable bucket, that write takes the key's lease,
and is ordered before every write that it has not seen (`values.plain.conditional_writes`).
"""

from typing import Literal

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Code
from quorate.data import paged_reads
from quorate.data.built_trees import CollectionCopy, builder_to_copy
from quorate.data.keys import Key
from quorate.data.session import Failed, Session
from quorate.data.ttls import BUCKET
from quorate.data.types.generic import copy_request, expiry_in_target, require_target_supports_type
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import Context
from quorate.metadata.bucket_epochs import LOAD_CANCELLED_ERROR
from quorate.values.elements.changes import (
    ASSIGN,
    DELETE,
    IF_UNCHANGED,
    Change,
    adopts_tree,
    clear_if_unchanged,
    string_with_type,
)
from quorate.values.elements.elements import EXPIRY
from quorate.values.request_parts import changes_of
from quorate.values.requests import ChangeElements, DataWrite, PutRequest

Outcome = Literal["restored", "deleted", "written_since", "missing"]


async def delete_key(session: Session, key: Key, written: int | None) -> Outcome:
    """Delete a key. If `written` is set, it must be the HLC time of the key's last write."""
    present = await session.get_before_write(key)
    if not present.found:
        return "deleted"
    if written not in (None, present.context.time):
        return "written_since"
    request = ChangeElements(*key, DELETE) if present.collection else PutRequest(*key, delete=True)
    return "deleted" if await _write(session, request, None if written is None else present) else "written_since"


async def read_staged_and_live(session: Session, source: Key, key: Key) -> tuple[GetResult, GetResult]:
    """Raises `CallerError` if the epoch of `source` is no longer staged."""
    old = await session.get_before_write(source)
    present = await session.get_before_write(key)
    if old.context.key_hash == present.context.key_hash:  # A read of a dropped epoch returns the live key.
        raise CallerError(LOAD_CANCELLED_ERROR)
    return old, present


async def restore_key(session: Session, source: Key, key: Key, written: int | None) -> Outcome:
    """Give `key` the value, siblings and TTL of the staged key `source`. `written` is as in `delete_key`."""
    old, present = await read_staged_and_live(session, source, key)
    if not old.found:
        return "missing"
    require_target_supports_type(session, old, key)
    if session.store.bucket_properties(key[0]).conflicts != "siblings":
        old = replace(old, siblings=old.siblings[-1:])  # Here, each further sibling would replace a client's write.
    if written in (None, present.context.time):
        seen = None if written is None else present
        latest = await _write(session, await _first_write(session, source, old, key, seen), seen)
        done = 1
    else:
        # An earlier attempt may have written some or all of the siblings.
        done = len(present.siblings)
        is_begun = done and [one.value for one in present.siblings] == [one.value for one in old.siblings[:done]]
        latest = present.context if is_begun else None
    if latest is None:
        return "written_since"
    for sibling in old.siblings[done:]:
        after: Context = Context({}, latest.time, latest.key_hash)  # It replaces nothing, and keeps the order.
        request = copy_request(session, source, replace(old, siblings=[sibling]), key, after)
        latest = (await session.put(request)).context
    return "restored"


async def _first_write(session: Session, source: Key, old: GetResult, key: Key, seen: GetResult | None) -> DataWrite:
    """Build the write that replaces `key` with the collection in `old`, or with its oldest sibling."""
    builder = builder_to_copy(session, old)
    if builder is None or old.collection is None:
        old = await paged_reads.as_one_value(session, source, old)
        return copy_request(session, source, replace(old, siblings=old.siblings[:1]), key)
    copied = CollectionCopy(session, source, key)
    await copied.update(session, builder, old.collection)
    changes = copied.adoption(None if seen is None or session.is_consensus_key(key) else seen.context.clock).changes()
    expiry_ms = expiry_in_target(session, source, old, key)
    return ChangeElements(*key, changes if expiry_ms == BUCKET else (*changes, Change(ASSIGN, EXPIRY, expiry_ms)))


async def _write(session: Session, request: DataWrite, seen: GetResult | None) -> Context | None:
    """Send `request`, and return the new context, or None if the key has changed since the read `seen`."""
    if seen is not None and session.is_consensus_key((request.bucket, request.key)):
        request = replace(request, context=seen.context, condition=IF_UNCHANGED)
    elif seen is not None and not adopts_tree(changes_of(request)):  # An adoption has its own condition.
        changes = clear_if_unchanged(seen.context.clock) + _new_value_in(request)
        request = ChangeElements(request.bucket, request.key, changes)
    try:
        result = await session.put(request)
    except Failed as error:
        if error.failure.code is not Code.KEY_CHANGED and error.failure.kind != "wrong type":
            raise
        return None
    return result.context if result.done else None


def _new_value_in(request: DataWrite) -> tuple[Change, ...]:
    """The changes that give a cleared key the value and TTL that `request` writes."""
    if type(request) is not PutRequest or request.delete:
        return changes_of(request)[1:]
    ttl_change = () if request.ttl_ms == BUCKET else (Change(ASSIGN, EXPIRY, request.expiry_ms),)
    return string_with_type(request.value, request.content_type), *ttl_change
