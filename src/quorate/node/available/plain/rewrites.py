"""Rewrites a put of a whole value in three special cases: its key holds a collection, its bucket's `conflicts` mode is
changing, or it has a TTL and reaches no replica."""

from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError, Overloaded
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.values.conversion_rules import converted_record, revives_elements, would_drop_siblings
from quorate.values.elements.changes import ASSIGN, CLEAR, EXCHANGE, Change
from quorate.values.elements.elements import EXPIRY, has_data_elements
from quorate.values.expiry.strings import resolve_expiry
from quorate.values.requests import ChangeElements, PutRequest

_WOULD_REVIVE_TEXT: Final = (
    "the bucket's conflicts setting is changing, and one more sibling would bring back expired data of this key; "
    "retry later"
)
_WOULD_ADD_SIBLING_TEXT: Final = (
    "the key has changed since it was read, and can get no sibling while the bucket's conflicts setting is changing; "
    "read the key again"
)


def holds_elements(record: Record | None) -> bool:
    return record is not None and has_data_elements(record.elements)


def as_element_changes(request: PutRequest, now_ms: int) -> ChangeElements:
    """Rewrite a SET or DEL of a counter or collection as changes of elements. `node.available.merging.path` then orders
    it with the key's increments."""
    changes = [Change(CLEAR, b"")]
    if not request.delete:
        changes.append(Change(EXCHANGE, b"", request.value))
        if request.ttl_ms >= 0 or request.expiry_ms:
            changes.append(Change(ASSIGN, EXPIRY, resolve_expiry(request, 0, now_ms)[1]))
    return ChangeElements(
        request.bucket,
        request.key,
        tuple(changes),
        w=request.w,
        timeout_ms=request.timeout_ms,
        strict=request.strict,
        forward_id=request.forward_id,
    )


def hiding_older(body: bytes) -> bytes:
    """Mark the single value in the record `body` as hiding all older ones. Otherwise older values on unreachable
    replicas would reappear when this value expires."""
    record = decode_record(body)
    siblings = [one.hiding_older() for one in record.siblings]
    return encode_record(replace(record, siblings=siblings)) if len(siblings) == 1 else body


def refuse_new_sibling(old: Record | None, body: bytes, now_ms: int) -> None:
    """Raise `CallerError` if a put's record `body` has siblings that a conversion would drop, and `old` had none."""
    if would_drop_siblings(decode_record(body), now_ms) and not (old and would_drop_siblings(old, now_ms)):
        raise CallerError(_WOULD_ADD_SIBLING_TEXT)


def convert_record(body: bytes, now_ms: int) -> bytes:
    """Convert a put's record to the bucket's new `conflicts` mode, because the background conversion may already have
    passed this key. Raises `Overloaded` if expired elements would reappear, because removing them needs the records of
    all replicas.
    """
    record = converted_record(decode_record(body), "siblings", now_ms)
    if revives_elements(record, now_ms):
        raise Overloaded(_WOULD_REVIVE_TEXT, 1_000)
    return encode_record(record)
