"""Builds the response to a read: the key's value, or a 300 with all its siblings.

The entity tag is strong. It is a hash of the context, of the version ids (dots) of the unexpired siblings (expiry does
not change the context), and of the response's format. A multipart boundary is derived from the tag, so equal tags mean
equal bytes. In a `conflicts=none` bucket the tag is the context itself, which saves a conditional write a read
(`conditions`).

Values are untrusted, and are served from the dashboard's origin. So browsers are told to sandbox them, and not to guess
their type.
"""

from datetime import UTC, datetime
from email.utils import formatdate
from functools import lru_cache
from typing import Final

import msgspec
from msgspec.structs import replace
from xxhash import xxh3_64_hexdigest

from quorate.api.http.bodies import send
from quorate.api.http.call import ALONE_HEADER, JSON_TYPE, Call, Response, ShortResponse
from quorate.api.http.documents import SiblingDocument, SiblingsDocument
from quorate.api.http.preconditions import is_unchanged, parse_byte_range
from quorate.api.http.problems import Problem
from quorate.base.limits import HTTP_PIECE_BYTES
from quorate.data.typed.typed_values import siblings_of
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import Context, Sibling
from quorate.values.versions.context_tokens import encode_compressed_context, encode_context
from quorate.values.versions.contexts import longest_lived

EXPIRES_HEADER: Final = "Quorate-Expires"
"""The standard `Expires` would let caches serve the value until then."""
MULTIPART_TYPE: Final = "multipart/mixed"
CONTENT_TYPE_DEFAULT: Final = "application/octet-stream"
_HEADER_TOKENS_BYTES_MAX: Final = 3_400
"""With the other headers, this stays below 4 KiB, beyond which nginx answers 502 by default."""
_TIMESTAMP_MS_MAX: Final = 253_402_300_799_000
"""The end of the year 9999. Redis clients can set later expiries, which RFC 3339 cannot express."""
VALUE_SECURITY_HEADERS: Final = {
    "Cache-Control": "no-cache",
    "X-Content-Type-Options": "nosniff",
    "Content-Security-Policy": "sandbox; default-src 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
}


def header_token(call: Call, context: Context) -> str:
    """Encode a context for a response's headers. Only the totals of counters can make it too long for a proxy."""
    if not context.marks:
        return encode_context(context)
    if call.uses_consensus:  # All hosts must agree on the ETag (`condition_tag`). A condition needs no totals.
        return encode_context(context, _HEADER_TOKENS_BYTES_MAX // 2)
    return encode_compressed_context(context, _HEADER_TOKENS_BYTES_MAX)


def condition_tag(call: Call, context: Context, token: str) -> str:
    """The entity tag of a value in a `conflicts=none` bucket, whose `header_token` is `token`. It is the context
    without its expiry, so that all releases compute the same tag."""
    return token if context.own_expiry_ms < 0 else header_token(call, replace(context, own_expiry_ms=-1))


def tag_of_read(call: Call, context: Context, token: str, siblings: list[Sibling]) -> str:
    """The entity tag with which a GET returns these values."""
    if len(siblings) == 1 and call.uses_consensus:
        return condition_tag(call, context, token)
    return _entity_tag(context, token, siblings, _is_multipart(call, siblings))


def _is_multipart(call: Call, siblings: list[Sibling]) -> bool:
    return len(siblings) > 1 and _prefers_multipart(call.request.headers.get("Accept", ""))


async def respond_to_get(call: Call, result: GetResult) -> Response:
    """The response to a get that has returned `result`. Raises `Problem` if the key has no value."""
    siblings = siblings_of(result)
    token = header_token(call, result.context)
    if not siblings:
        detail = "the key does not exist"
        if result.context.clock:
            detail = "the key was deleted, or its value has expired"
        raise Problem("not-found", detail, {"Quorate-Context": token}, context=token)
    tag = tag_of_read(call, result.context, token, siblings)
    headers = VALUE_SECURITY_HEADERS.copy()
    headers["Quorate-Context"] = token
    if call.was_alone:  # A long value is sent before its handler returns.
        headers[ALONE_HEADER] = "true"
    headers["ETag"] = f'"{tag}"'
    modified_ms = max([sibling.time for sibling in siblings]) >> 16
    headers["Last-Modified"] = http_date(modified_ms // 1000)
    if expiry_ms := (siblings[0] if len(siblings) == 1 else longest_lived(siblings)).expiry_ms:
        headers[EXPIRES_HEADER] = format_timestamp(expiry_ms)
    # The conditions of a write apply to the old value, and not to the new one that `?return=value` sends.
    options = call.options if call.request.method in ("GET", "HEAD") else {}
    if len(siblings) > 1:
        headers["Vary"] = "Accept"
    elif not is_unchanged(options.get("If-Match"), options.get("If-Unmodified-Since"), tag, modified_ms):
        raise Problem(
            "condition-not-met", "the key's value has changed. Read it again", {"Quorate-Context": token}, context=token
        )
    if "If-None-Match" in options and options["If-None-Match"].match_weakly(tag):
        return ShortResponse(304, headers)
    if len(siblings) == 1:
        headers["Content-Type"] = siblings[0].content_type.strip() or CONTENT_TYPE_DEFAULT
        return await _send_value(call, headers, siblings[0].value)
    if _is_multipart(call, siblings):
        boundary = boundary_of(tag, siblings)
        headers["Content-Type"] = f"{MULTIPART_TYPE}; boundary={boundary}"
        return await send(call, 300, headers, multipart_body(siblings, boundary))
    headers["Content-Type"] = JSON_TYPE
    return await send(call, 300, headers, msgspec.json.encode(SiblingsDocument(token, documents_of(siblings))))


async def _send_value(call: Call, headers: dict[str, str], value: bytes) -> Response:
    """Send the value, or the byte range that a GET asks for. If the If-Range header has a date, the whole value is
    sent, because a date is too imprecise to identify a version."""
    headers["Accept-Ranges"] = "bytes"
    part = None
    if "Range" in call.options and call.request.method == "GET":
        tag = headers["ETag"].encode()
        part = parse_byte_range(call.options["Range"], len(value)) if call.options.get("If-Range", tag) == tag else None
    if part is None and len(value) <= HTTP_PIECE_BYTES:
        return ShortResponse(200, headers, value)
    if part is None:
        return await send(call, 200, headers, value)
    if not part:
        length = len(value)
        raise Problem(
            "range-not-satisfiable",
            f"the range is outside the value, which has {length} bytes",
            {"Content-Range": f"bytes */{length}"},
        )
    headers["Content-Range"] = f"bytes {part.start}-{part.stop - 1}/{len(value)}"
    return await send(call, 206, headers, value[part.start : part.stop])


def format_timestamp(unix_ms: int) -> str:
    """Format a time as in RFC 3339, with milliseconds."""
    moment = datetime.fromtimestamp(min(unix_ms, _TIMESTAMP_MS_MAX) / 1000, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def documents_of(siblings: list[Sibling]) -> list[SiblingDocument]:
    """The JSON form of each sibling: text if its value is UTF-8, and otherwise base64."""
    documents = []
    for sibling in siblings:
        content_type = sibling.content_type or CONTENT_TYPE_DEFAULT
        changed = format_timestamp(sibling.time >> 16)
        expires = format_timestamp(sibling.expiry_ms) if sibling.expiry_ms else msgspec.UNSET
        try:
            documents.append(SiblingDocument(content_type, changed, value=sibling.value.decode(), expires=expires))
        except UnicodeDecodeError:
            documents.append(SiblingDocument(content_type, changed, value_base64=sibling.value, expires=expires))
    return documents


def multipart_body(siblings: list[Sibling], boundary: str) -> bytes:
    """Encode all siblings as a multipart body, each with its content type and times (RFC 2046, §5.1)."""
    pieces: list[bytes] = []
    for sibling in siblings:
        written = http_date((sibling.time >> 16) // 1000)
        expires = f"{EXPIRES_HEADER}: {format_timestamp(sibling.expiry_ms)}\r\n" if sibling.expiry_ms else ""
        head = (
            f"--{boundary}\r\nContent-Type: {sibling.content_type.strip() or CONTENT_TYPE_DEFAULT}\r\n"
            f"Last-Modified: {written}\r\n{expires}Content-Length: {len(sibling.value)}\r\n\r\n"
        )
        pieces += [head.encode(), sibling.value, b"\r\n"]
    pieces.append(f"--{boundary}--\r\n".encode())
    return b"".join(pieces)


def boundary_of(tag: str, siblings: list[Sibling]) -> str:
    """A multipart boundary that occurs in none of the values. Equal tags give equal boundaries."""
    boundary = f"quorate-{tag}"
    while any(boundary.encode() in sibling.value for sibling in siblings):
        boundary = f"quorate-{xxh3_64_hexdigest(boundary.encode())}"
    return boundary


@lru_cache(maxsize=1024)
def http_date(unix_s: int) -> str:
    return formatdate(unix_s, usegmt=True)


def _entity_tag(context: Context, token: str, siblings: list[Sibling], multipart: bool) -> str:
    """The entity tag of a response. It ignores the context fields that were added in later releases, so that all
    releases compute the same tag. `token` is the context's `header_token`."""
    basic = replace(context, shown=None, operations=(), since=0, unread=(), own_expiry_ms=-1)
    if context.marks or basic != context:
        token = encode_context(basic)
    form = "".join([f"|{sibling.actor}:{sibling.counter}" for sibling in siblings])
    if len(siblings) > 1:  # The body has their expiries.
        form += "".join([f"@{sibling.expiry_ms}" for sibling in siblings if sibling.expiry_ms])
    return xxh3_64_hexdigest(f"{token}{form}{'|multipart' if multipart else ''}".encode())


def _prefers_multipart(accept: str) -> bool:
    """True if the Accept header prefers `multipart/mixed` to JSON."""
    if "multipart" not in accept:
        return False
    quality = {"multipart": 0.0, "json": 0.0}
    for part in accept.split(",", 32):
        media, *parameters = [piece.strip().lower() for piece in part.split(";")]
        form = {MULTIPART_TYPE: "multipart", "multipart/*": "multipart", JSON_TYPE: "json"}.get(media)
        if form is not None:
            quality[form] = max(quality[form], _parse_accept_quality(parameters))
    return quality["multipart"] > 0 and quality["multipart"] >= quality["json"]


def _parse_accept_quality(parameters: list[str]) -> float:
    for parameter in parameters:
        name, _, value = parameter.partition("=")
        if name.strip() == "q":
            try:
                return min(1.0, max(0.0, float(value)))
            except ValueError:
                return 0.0
    return 1.0
