"""Runs a put or delete with a condition in an always-writable bucket, for KV.PUT, KV.DEL and HTTP.

It is a key transaction that shares its commit with no other, because its client gets the context of that commit.

The new value or tombstone stores the put's operation id, so a retry finds an attempt that is still the key's value. An
attempt that was replaced may have left no trace. So a retry writes only if it can rule that out. It never reports an
unmet condition, because its own attempt may be the cause, or may still arrive.
"""

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.keyspace import is_same_key
from quorate.data import slices
from quorate.data.failures import Failed
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.transactions.one_key import commit_alone
from quorate.data.ttls import BUCKET, with_expiry
from quorate.data.typed.typed_puts import is_untouched, may_undo_writes
from quorate.data.typed.typed_reads import as_typed_value
from quorate.data.typed.typed_values import as_typed_put, is_typed
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.dotted_version_vectors import FOREIGN_CONTEXT_ERROR
from quorate.dynamo.versions.record import Context
from quorate.values.elements.changes import IF_PRESENT, IF_UNCHANGED
from quorate.values.plain.operations import ID_REUSED_ERROR, OUTCOME_FORGOTTEN
from quorate.values.requests import DataWrite, PutRequest


async def put(session: Session, request: PutRequest) -> PutResult:
    """Write if the request's condition is met. Otherwise the result has the key's whole current value."""
    key = (request.bucket, request.key)

    async def write_if_met(inside: Session) -> PutResult | None:
        """Return the result if nothing is to be written."""
        assert inside.workspace is not None, "a transaction has a workspace"
        found = inside.workspace.reads[key]
        if (earlier := _result_of_earlier_attempt(request, found)) is not None:
            return earlier
        is_met = _is_met(request, found)
        if may_undo_writes(request) and not (is_met and _rules_out_earlier_attempt(inside, request, found)):
            raise Failed(OUTCOME_FORGOTTEN)
        if not is_met:
            return PutResult(found.context, 0, done=False, before=found)
        await inside.put(await _without_condition(inside, key, request, found))
        return None

    unwritten, commit = await commit_alone(session, key, write_if_met, _stored_id(request))
    if unwritten is None:
        return commit
    if unwritten.before is None:
        return unwritten
    return replace(unwritten, before=await as_typed_value(session, key, unwritten.before))


def _stored_id(request: PutRequest) -> int:
    """Shorten the operation id to fit a `forward_id`, and to stay below the ids of `values.versions.ended_entries`."""
    return request.operation >> 2


def _is_met(request: PutRequest, found: GetResult) -> bool:
    if request.condition != IF_UNCHANGED:
        return found.found == (request.condition == IF_PRESENT)
    seen, current = request.context, found.context
    if seen is None or (seen.key_hash and not is_same_key(seen.key_hash, current.key_hash)):
        raise CallerError(FOREIGN_CONTEXT_ERROR)
    has_expired = seen.own_expiry_ms >= 0 and not found.found  # A value expires without a new version.
    return seen.key_hash in (0, current.key_hash) and seen.clock == current.clock and not has_expired


def _result_of_earlier_attempt(request: PutRequest, found: GetResult) -> PutResult | None:
    """Raises `CallerError` if another write has used the request's operation id."""
    context = found.context
    operation = _stored_id(request)
    own = [one for one in found.siblings if one.operation == operation]
    if not operation or not (own or operation in context.operations):
        return None
    if any(request.delete or (one.value, one.content_type) != (request.value, request.content_type) for one in own):
        raise CallerError(ID_REUSED_ERROR)
    if len(own) < len(found.siblings) or found.collection is not None:
        context = Context({}, 0, context.key_hash)  # The writer has not seen the other values.
    return PutResult(context, len(found.siblings))


def _rules_out_earlier_attempt(session: Session, request: PutRequest, found: GetResult) -> bool:
    """True if no earlier attempt at a `request` whose condition is met has been applied and replaced."""
    return request.condition == IF_UNCHANGED or is_untouched(session, request, found, False)


async def _without_condition(session: Session, key: Key, request: PutRequest, found: GetResult) -> DataWrite:
    if request.inherits_expiry:
        request = with_expiry(replace(request, ttl_ms=BUCKET, expiry_ms=0), found.own_expiry_ms, session.now_ms())
    write = PutRequest(
        *key,
        request.value,
        request.content_type,
        ttl_ms=request.ttl_ms,
        expiry_ms=request.expiry_ms,
        delete=request.delete,
        spares_collection=request.spares_collection,
    )
    if not is_typed(write.content_type):
        return write
    return await slices.run_in_steps(session, as_typed_put(write, session.now_ms(), False))
