"""Handlers that read and write a key as one JSON document, `KeyDocument`, whatever the key holds.

Invariants:
- A JSON value passes through as bytes, and is never decoded and encoded again.
- A put replaces only what its context covers. Where the key can keep no sibling, a put without a context requires that
  the key is absent. Only `lww` with a context, or an If-… header, can replace more.
- A put's `expires` never changes what is written. As in every put, only the context and `?ttl=` decide the TTL.

Rejected:
- Choosing this form by `Accept` on the key's own path, because a generated client has one type for each call.
- Storing a put's `expires`. A document that is sent back would then stop its bucket's TTL from starting again, and the
  null of an absent key would remove a TTL.
"""

from datetime import UTC, datetime, timedelta
from typing import Annotated, Final

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from quorate.api.arguments import content_type
from quorate.api.http.bodies import decode_document, read_json_body, send
from quorate.api.http.call import ALONE_HEADER, JSON_TYPE, Call, Response, ShortResponse
from quorate.api.http.documents import KeyDocument, ValueDocument, name_of
from quorate.api.http.handlers.conditions import has_entity_tag, is_conditional
from quorate.api.http.handlers.siblings import CONTENT_TYPE_DEFAULT, condition_tag, format_timestamp, header_token
from quorate.api.http.handlers.values import write_and_respond
from quorate.api.http.json_values import is_json
from quorate.api.http.preconditions import Tags
from quorate.api.http.problems import Problem
from quorate.base.byte_scans import is_object_or_array
from quorate.base.errors import CallerError
from quorate.base.limits import HTTP_DOCUMENT_BYTES_MAX, HTTP_PIECE_BYTES
from quorate.base.reply_codes import describe_large_value
from quorate.data.keys import condition_for
from quorate.data.ttls import BUCKET, NEVER
from quorate.data.typed import typed_reads
from quorate.data.typed.json_check import check_json
from quorate.data.typed.typed_values import is_typed, siblings_of
from quorate.dynamo.versions.record import Context, Sibling
from quorate.values.requests import PutRequest
from quorate.values.versions.context_tokens import decode_context
from quorate.values.versions.contexts import longest_lived

_HEADERS: Final = {"Content-Type": JSON_TYPE, "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
_TEXT_TYPE: Final = "text/plain; charset=utf-8"
_GAP: Final = b"\0"
"""Stands for a JSON value in an encoded document, so that large values are sent without a copy. JSON has no NUL."""
_RAW_GAP: Final = msgspec.Raw(_GAP)
_UNICODE_ESCAPE: Final = b"\\u"
_MASKED_ESCAPE: Final = b"\\/\xff"
"""Hides a `_UNICODE_ESCAPE` from msgspec. It is reversible, because UTF-8 never has this byte."""
_CHANGED_EXPIRY_ERROR: Final = (
    "a put cannot change `expires`. Leave it out to keep the key's TTL, or set one with ?ttl=SECONDS (0: never)"
)
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_Moment = Annotated[datetime, msgspec.Meta(tz=True)]
_encode: Final = msgspec.json.Encoder().encode


async def get_siblings(call: Call) -> Response:
    found = await call.perform(lambda session: typed_reads.get_whole(session, call.key))
    context, siblings = found.context, siblings_of(found)
    token, headers = header_token(call, context), _HEADERS.copy()
    if siblings:
        headers["ETag"] = f'"{condition_tag(call, context, token)}"'
    values = [_document_of(context.key_hash, one) for one in siblings]
    document = KeyDocument(context=token, siblings=values, expires=_format_expiry(_expiry_of(siblings)))
    embedded = [one.value for one, value in zip(siblings, values, strict=True) if value.json is _RAW_GAP]
    parts = _fill_gaps(_encode(document), embedded)
    if sum(map(len, parts)) <= HTTP_PIECE_BYTES:
        return ShortResponse(200, headers, b"".join(parts))
    if call.was_alone:  # A long body is sent before its handler returns.
        headers[ALONE_HEADER] = "true"
    return await send(call, 200, headers, *parts)


def _document_of(key_hash: int, sibling: Sibling) -> ValueDocument:
    kind, changed = sibling.content_type or CONTENT_TYPE_DEFAULT, format_timestamp(sibling.time >> 16)
    if is_json(key_hash, sibling):
        return ValueDocument(json=_RAW_GAP, content_type=kind, last_modified=changed)
    # A bitmap can be valid UTF-8, but JSON needs six bytes for each NUL.
    text = None if b"\0" in sibling.value else name_of(sibling.value)
    if isinstance(text, str):
        return ValueDocument(text=text, content_type=kind, last_modified=changed)
    return ValueDocument(base64=sibling.value, content_type=kind, last_modified=changed)


def _fill_gaps(document: bytes, values: list[bytes]) -> list[bytes]:
    first, *others = document.split(_GAP, len(values))
    parts = [first]
    for value, following in zip(values, others, strict=True):
        parts += (value, following)
    return parts


def _expiry_of(siblings: list[Sibling]) -> int:
    return longest_lived(siblings).expiry_ms if siblings else NEVER


def _format_expiry(expiry_ms: int) -> str | None:
    return None if expiry_ms == NEVER else format_timestamp(expiry_ms)


async def put_siblings(call: Call) -> Response:
    conditional = is_conditional(call)
    # Escapes can double the size of text.
    document = _decode(await read_json_body(call, 2 * call.server.value_bytes_max + HTTP_DOCUMENT_BYTES_MAX))
    seen = decode_context(document.context)
    _check_context(call, seen, conditional)
    request = PutRequest(*call.key, context=seen, operation=call.options.get("Quorate-Operation", 0))
    match document.siblings:
        case []:
            request = replace(request, delete=True)
        case [value]:
            request = _with_value(request, value, call.server.value_bytes_max)
            if "ttl" in call.options:
                request = replace(request, ttl_ms=call.options["ttl"])
            elif document.expires is not UNSET and await _is_changed_expiry(call, seen, document.expires):
                raise CallerError(_CHANGED_EXPIRY_ERROR)
        case _:
            raise CallerError("a put takes one sibling, or none to delete. Merge the siblings that you have read")
    keeps_siblings = call.store.bucket_properties(request.bucket).conflicts == "siblings"
    if is_typed(request.content_type) or not (keeps_siblings or document.context):
        request = replace(request, condition=condition_for(seen))
    return await write_and_respond(call, request, conditional)


def _decode(body: bytes) -> KeyDocument:
    try:
        return decode_document(body, KeyDocument)
    except Problem as problem:
        # msgspec refuses the escape of a lone surrogate, which JavaScript writes for half an emoji.
        try:
            return decode_document(body.replace(_UNICODE_ESCAPE, _MASKED_ESCAPE), KeyDocument)
        except Problem:
            raise problem from None


def _check_context(call: Call, seen: Context, conditional: bool) -> None:
    """Raise `CallerError` if the put would ignore a context that its client has sent."""
    if "Quorate-Context" in call.request.headers:
        raise CallerError("this call takes no Quorate-Context header. Send the context in the document's `context`")
    if conditional and seen.clock and not (has_entity_tag(call) or call.options.get("If-None-Match", Tags()).wildcard):
        raise CallerError("with a `context`, the condition must be If-Match with the read's ETag, or If-None-Match: *")


def _with_value(request: PutRequest, document: ValueDocument, bytes_max: int) -> PutRequest:
    value, implied_type = _bytes_and_type(document)
    if len(value) > bytes_max:
        raise Problem("too-large", describe_large_value(bytes_max, len(value)), outcome="not done")
    if document.content_type:
        kind = content_type(document.content_type.encode(), "content_type")
        check_json(value, kind)
        return replace(request, value=value, content_type=kind)
    check_json(value, implied_type)
    return replace(request, value=value, content_type=implied_type, spares_collection=is_object_or_array(value))


def _bytes_and_type(document: ValueDocument) -> tuple[bytes, str]:
    """Return a sibling's value, and the content type that its field implies."""
    given: list[tuple[bytes, str]] = []
    if document.text is not UNSET:
        given.append((document.text.encode(), _TEXT_TYPE))
    if document.base64 is not UNSET:
        given.append((document.base64, ""))
    # Generated clients send null for a `json` that was never set.
    if document.json is not UNSET and not (given and bytes(document.json) == b"null"):
        given.append((bytes(document.json).replace(_MASKED_ESCAPE, _UNICODE_ESCAPE), JSON_TYPE))
    if len(given) != 1:
        raise CallerError("a sibling needs exactly one of `json`, `text` and `base64`")
    return given[0]


async def _is_changed_expiry(call: Call, seen: Context, expires: str | None) -> bool:
    """True if the read that has returned `seen` has certainly shown another expiry."""
    expiry_ms = NEVER if expires is None else _parse_timestamp(expires)
    if seen.own_expiry_ms != BUCKET or not seen.clock:
        # The format cannot express the latest expiries.
        return _format_expiry(expiry_ms) != _format_expiry(max(NEVER, seen.own_expiry_ms))
    # A context does not hold the expiry that a bucket's TTL has set.
    if expiry_ms <= call.server.clock.wall_ms() or call.store.bucket_properties(call.path["bucket"]).ttl:
        return False
    # The bucket may have had a TTL when the value was written.
    found = await call.perform(lambda session: typed_reads.get_whole(session, call.key))
    return found.context.clock == seen.clock and _expiry_of(siblings_of(found)) != expiry_ms


def _parse_timestamp(text: str) -> int:
    try:
        unix_ms = (msgspec.convert(text, _Moment) - _EPOCH) // timedelta(milliseconds=1)
    except msgspec.ValidationError:
        unix_ms = 0
    if unix_ms <= 0:
        raise CallerError(_CHANGED_EXPIRY_ERROR)
    return unix_ms
