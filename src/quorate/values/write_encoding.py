"""Converts between the kinds of write (`values.requests`) and their encoded form (`values.flat_writes`).

Each forwarded write passes here twice. So this module is compiled, and therefore defines no struct.
"""

from typing import Final

import msgspec
from msgspec.structs import asdict

from quorate.dynamo.versions.record import Context
from quorate.values.elements.changes import IF_KEY_PRESENT, IF_UNCHANGED, REQUIRE_TYPE, Change
from quorate.values.elements.elements import COUNTER, EXPIRY
from quorate.values.flat_writes import FlatHold, FlatWrite, RunBatch
from quorate.values.request_parts import condition_of, options_of, with_step
from quorate.values.requests import (
    NO_VERSION,
    ChangeElements,
    CommitHeld,
    DataWrite,
    ExpiryByConsensus,
    FetchAndHold,
    Inquiry,
    PutRequest,
    RunPrograms,
    TransactionStep,
    TransactionWrite,
    WriteEnvelope,
    WriteRequest,
)
from quorate.values.step_types import Step, WritingStep

_FETCH_CHANGES: Final = (Change(REQUIRE_TYPE, COUNTER),)
"""The changes in a flat `FetchAndHold`. Quorate 0.17 needs them to choose its path, and never applies them."""
_INQUIRY_CONTEXT: Final = Context(NO_VERSION)
"""A flat `Inquiry` is a delete on the condition that the key has this version, so Quorate 0.17 always refuses it."""
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(FlatWrite).decode


def encode_write(request: WriteRequest) -> bytes:
    return _encode(flatten(request))


def decode_write(encoded: bytes | msgspec.Raw) -> WriteRequest:
    """Raises `msgspec.DecodeError`."""
    return unflatten(_decode(encoded))


def decode_data_write(encoded: bytes) -> DataWrite:
    """Decode the write of an intent or a program. Raises `msgspec.DecodeError`."""
    flat = _decode(encoded)
    return _changes_in(flat) if flat.changes else _put_in(flat)


# --- To the flat form ---


def flatten(request: WriteRequest) -> FlatWrite:
    if type(request) is PutRequest:
        return _flatten_put(request, request, None)
    if type(request) is CommitHeld:
        hold = FlatHold(request.token, request.hold_ms, request.read, request.need, request.needs_replica)
        return _flatten_changes(request, request, None, hold)
    if isinstance(request, ChangeElements):
        return _flatten_changes(request, request, None, None)
    if type(request) is TransactionWrite:
        if type(request.write) is PutRequest:
            return _flatten_put(request, request.write, request.step)
        return _flatten_changes(request, request.write, request.step, None)
    bucket, key, options = request.bucket, request.key, options_of(request)
    if type(request) is RunPrograms:
        return FlatWrite(bucket, key, step=RunBatch(request.programs), **options)
    if type(request) is TransactionStep:
        condition = condition_of(request)
        return FlatWrite(bucket, key, context=request.context, condition=condition, step=request.step, **options)
    if type(request) is Inquiry:
        return FlatWrite(bucket, key, context=_INQUIRY_CONTEXT, delete=True, condition=IF_UNCHANGED, **options)
    return FlatWrite(bucket, key, changes=_FETCH_CHANGES, hold=FlatHold(request.token, request.hold_ms), **options)


# The two frequent kinds name the envelope's fields one by one, because `options_of` builds a dictionary.


def _flatten_put(envelope: WriteEnvelope, put: PutRequest, step: Step | None) -> FlatWrite:
    return FlatWrite(
        envelope.bucket,
        envelope.key,
        put.value,
        put.content_type,
        put.context,
        ttl_ms=put.ttl_ms,
        delete=put.delete,
        condition=put.condition,
        publication=put.publication,
        expiry_ms=put.expiry_ms,
        keeps_expiry=put.keeps_expiry,
        inherits_expiry=put.inherits_expiry,
        spares_collection=put.spares_collection,
        shared_time=put.shared_time,
        read_clock=put.read_clock,
        step=step,
        w=envelope.w,
        timeout_ms=envelope.timeout_ms,
        strict=envelope.strict,
        operation=envelope.operation,
        repeated=envelope.repeated,
        age_ms=envelope.age_ms,
        forward_id=envelope.forward_id,
        delivery=envelope.delivery,
        origin_node=envelope.origin_node,
        is_requeue=envelope.is_requeue,
        lock_token=envelope.lock_token,
        place=envelope.place,
    )


def _flatten_changes(
    envelope: WriteEnvelope, write: ChangeElements, step: Step | None, hold: FlatHold | None
) -> FlatWrite:
    return FlatWrite(
        envelope.bucket,
        envelope.key,
        changes=write.changes,
        context=write.context,
        condition=write.condition,
        publication=write.publication,
        expiry_ms=write.expiry_ms,
        sender_digest=write.sender_digest,
        step=step,
        hold=hold,
        w=envelope.w,
        timeout_ms=envelope.timeout_ms,
        strict=envelope.strict,
        operation=envelope.operation,
        repeated=envelope.repeated,
        age_ms=envelope.age_ms,
        forward_id=envelope.forward_id,
        delivery=envelope.delivery,
        origin_node=envelope.origin_node,
        is_requeue=envelope.is_requeue,
        lock_token=envelope.lock_token,
        place=envelope.place,
    )


# --- From the flat form ---


def unflatten(flat: FlatWrite) -> WriteRequest:
    step = flat.step
    if step is None:
        if not flat.changes:
            return _conditional_write_in(flat) if flat.condition else _put_in(flat)
        return _held_write_in(flat, flat.hold) if flat.hold is not None else _plain_changes_in(flat)
    if type(step) is RunBatch:
        return RunPrograms(flat.bucket, flat.key, step.programs, **options_of(flat))
    if isinstance(step, WritingStep):
        return with_step(_changes_in(flat) if flat.changes else _put_in(flat), step)
    return TransactionStep(flat.bucket, flat.key, step, flat.context, **options_of(flat))


def _conditional_write_in(flat: FlatWrite) -> PutRequest | Inquiry:
    never_holds = flat.condition == IF_UNCHANGED and flat.context == _INQUIRY_CONTEXT
    if never_holds and flat.delete and flat.delivery is not None:
        return Inquiry(flat.bucket, flat.key, **options_of(flat))
    return _put_in(flat)


def _held_write_in(flat: FlatWrite, hold: FlatHold) -> FetchAndHold | CommitHeld:
    if hold.read is None:
        return FetchAndHold(flat.bucket, flat.key, hold.token, hold.hold_ms, **options_of(flat))
    return CommitHeld(flat.bucket, flat.key, flat.changes, **asdict(hold), **options_of(flat))


def _plain_changes_in(flat: FlatWrite) -> ChangeElements:
    # A change of a TTL that was made for an always-writable bucket always has `IF_KEY_PRESENT`.
    first = flat.changes[0]
    is_by_consensus = first.name == EXPIRY and len(flat.changes) == 1 and not first.conditions & IF_KEY_PRESENT
    return _changes_in(flat, ExpiryByConsensus if is_by_consensus else ChangeElements)


def _put_in(flat: FlatWrite) -> PutRequest:
    return PutRequest(
        flat.bucket,
        flat.key,
        flat.value,
        flat.content_type,
        flat.context,
        flat.ttl_ms,
        flat.delete,
        flat.condition,
        flat.publication,
        flat.expiry_ms,
        flat.keeps_expiry,
        flat.inherits_expiry,
        flat.spares_collection,
        flat.shared_time,
        flat.read_clock,
        w=flat.w,
        timeout_ms=flat.timeout_ms,
        strict=flat.strict,
        operation=flat.operation,
        repeated=flat.repeated,
        age_ms=flat.age_ms,
        forward_id=flat.forward_id,
        delivery=flat.delivery,
        origin_node=flat.origin_node,
        is_requeue=flat.is_requeue,
        lock_token=flat.lock_token,
        place=flat.place,
    )


def _changes_in(flat: FlatWrite, kind: type[ChangeElements] = ChangeElements) -> ChangeElements:
    return kind(
        flat.bucket,
        flat.key,
        flat.changes,
        flat.context,
        flat.condition,
        flat.publication,
        flat.expiry_ms,
        flat.sender_digest,
        w=flat.w,
        timeout_ms=flat.timeout_ms,
        strict=flat.strict,
        operation=flat.operation,
        repeated=flat.repeated,
        age_ms=flat.age_ms,
        forward_id=flat.forward_id,
        delivery=flat.delivery,
        origin_node=flat.origin_node,
        is_requeue=flat.is_requeue,
        lock_token=flat.lock_token,
        place=flat.place,
    )
