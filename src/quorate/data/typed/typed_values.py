"""Converts a whole collection to and from a *typed value*: JSON whose media type names the collection's type.

A hash is `{"field": "value"}`, a list `["element"]`, a set `["member"]`, and a sorted set `{"member": score}`. A
HyperLogLog is `{"count": 3, "registers": "…"}`, with compressed registers. `data.types.streams.documents` has the form
of a stream. A hash field with a TTL has `{"value": "…", "expires_at_ms": 1900000000000}` in place of its value.

Bytes that are not UTF-8 become lone surrogates, as in Python's file names, so every export can be imported again.
"""

import json
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterator
from math import isfinite, isnan
from operator import attrgetter
from typing import Any, Final

from quorate.base.errors import CallerError
from quorate.base.hyperloglog import REGISTER_COUNT, REGISTER_MAX, estimate
from quorate.base.limits import ELEMENT_NAME_BYTES_MAX, ELEMENTS_MAX, KIB
from quorate.base.steps import Divided, finished
from quorate.data.keys import STREAMS_NEED, check_element_name, needs_no_conflicts
from quorate.data.ttls import expiry_after
from quorate.data.typed import long_json
from quorate.data.types.streams import documents as streams
from quorate.dynamo.requests import Collection, GetResult
from quorate.dynamo.versions.record import Sibling
from quorate.storage.element_types import Elements, ElementValue, Expiry
from quorate.values.elements.changes import ASSIGN, CLEAR, Change
from quorate.values.elements.elements import (
    EXPIRY,
    HYPERLOGLOG,
    LIST,
    LIST_MIDDLE,
    SET,
    SORTED_SET,
    STREAM,
    elements_of,
    encode_score,
    value_of,
    values,
)
from quorate.values.elements.media_types import MEDIA_TYPES
from quorate.values.expiry import fields
from quorate.values.requests import ChangeElements, PutRequest

_KIND_BY_MEDIA_TYPE: Final = {media_type: kind for kind, media_type in MEDIA_TYPES.items()}
_MEMBERS_PER_STEP: Final = 2_048
_EXPIRY_JSON_KEY: Final = "expires_at_ms"


def siblings_of(result: GetResult) -> list[Sibling]:
    """Return a key's values. A collection becomes a single sibling with its typed value."""
    return result.siblings if result.collection is None else [finished(as_sibling(result.collection))]


def as_sibling(collection: Collection) -> Divided[Sibling]:
    assert not collection.is_paged, "`data.paged_reads.load_all_members` reads its members"
    elements = collection.elements
    kind, last = elements[0].name[:1], max(elements, key=attrgetter("time"))
    document: Any
    if kind == HYPERLOGLOG:
        registers = value_of(elements)
        assert isinstance(registers, bytes)
        document = {"count": estimate(registers), "registers": b64encode(zlib.compress(registers)).decode()}
    elif kind == STREAM:
        document = yield from streams.document_of(elements)
    else:
        document = yield from _document_of(kind, elements)
    value = yield from long_json.encode_in_steps(document)
    return Sibling(*last.dot, collection.time, value, MEDIA_TYPES[kind], collection.kind, collection.expiry_ms)


def _document_of(kind: bytes, elements: Elements) -> Divided[Any]:
    named: dict[str, Any] = {}
    listed: list[str | float | None] = []
    begin = 0
    while begin < len(elements):
        end = begin + _MEMBERS_PER_STEP
        while end < len(elements) and elements[end].name == elements[end - 1].name:
            end += 1
        members = values(elements[begin:end])
        if kind in (LIST, SET):
            listed += [_to_json_value(name if kind == SET else value) for name, value in members]
        else:
            named.update({_text(name): _to_json_value(value) for name, value in members})
        for name in dict.fromkeys([one.name for one in elements[begin:end] if type(one.value) is Expiry]):
            if expiry_ms := fields.expiry_of(elements_of(elements, name)):
                named[_text(name[1:])] = {"value": named[_text(name[1:])], _EXPIRY_JSON_KEY: expiry_ms}
        begin = end
        if len(elements) > _MEMBERS_PER_STEP:
            yield
    return listed or named


def _to_json_value(value: ElementValue) -> str | float | None:
    if isinstance(value, bytes):
        return _text(value)
    if isinstance(value, float) and not isfinite(value):
        return str(value)
    return value


def _text(value: bytes) -> str:
    """Decode bytes as UTF-8 for JSON. Invalid bytes become lone surrogates."""
    return value.decode("utf-8", "surrogateescape")


def is_typed(content_type: str) -> bool:
    return content_type in _KIND_BY_MEDIA_TYPE


def is_within_size_limit(value: bytes, value_bytes_max: int) -> bool:
    """True if a typed value is within the limit for values.

    Each JSON escape counts as one byte, and there is room for a member's name. So every member that a client can write
    fits into one put, and every export can be imported.
    """
    try:
        return len(value.decode("unicode_escape")) <= value_bytes_max + ELEMENT_NAME_BYTES_MAX + KIB
    except UnicodeDecodeError:
        return False


def as_typed_put(request: PutRequest, now_ms: int, uses_consensus: bool) -> Divided[ChangeElements]:
    """Convert the typed value in `request` to a put that replaces the whole key. Raises `CallerError`.

    `uses_consensus` is true for a `conflicts=none` bucket, which lists and streams need.
    """
    if request.condition and request.operation:
        raise CallerError(
            "a put of a whole collection cannot have both a condition and an operation id. In Python, which always "
            "sends an id, get and put the key in db.transaction. Other clients can leave out OP or Quorate-Operation"
        )
    if request.context is not None and not request.condition:
        raise CallerError(
            "a put of a whole collection always replaces the key, so it takes no context. Leave out the context, or "
            "change single members"
        )
    kind = _KIND_BY_MEDIA_TYPE[request.content_type]
    if kind in (LIST, STREAM) and not uses_consensus:
        raise needs_no_conflicts(request.bucket, "lists need" if kind == LIST else STREAMS_NEED)
    try:
        document = yield from long_json.decoded(request.value, ELEMENTS_MAX)
    except (ValueError, RecursionError) as error:
        raise CallerError(f"the value is not valid {request.content_type}: {error}") from None
    if isinstance(document, list | dict) and len(document) > ELEMENTS_MAX:
        raise CallerError(
            f"one write can store at most {ELEMENTS_MAX} members of a collection. Add the rest in further writes"
        )
    elements = (yield from streams.elements_of(document)) if kind == STREAM else _parse_members(kind, document)
    changes = [Change(CLEAR, kind)]
    for member, value in elements:
        check_element_name(len(member))
        name = kind + member
        changes.append(fields.assignment(name, *value) if isinstance(value, tuple) else Change(ASSIGN, name, value))
        if not len(changes) % _MEMBERS_PER_STEP:
            yield
    if request.ttl_ms >= 0 and len(changes) > 1:
        changes.append(Change(ASSIGN, EXPIRY, request.expiry_ms or expiry_after(request.ttl_ms, now_ms)))
    return ChangeElements(
        request.bucket,
        request.key,
        tuple(changes),
        context=request.context if request.condition else None,
        w=request.w,
        timeout_ms=request.timeout_ms,
        strict=request.strict,
        condition=request.condition,
    )


def _parse_members(kind: bytes, document: Any) -> Iterator[tuple[bytes, ElementValue | tuple[bytes, int]]]:
    """Yield the name and value of each member of a typed value. Raises `CallerError`."""
    if kind == HYPERLOGLOG:
        yield b"", _decode_registers(document)
    elif kind == SET and isinstance(document, list):
        for member in document:
            yield _bytes(member), None
    elif kind == LIST and isinstance(document, list):
        for place, element in enumerate(document):
            yield (LIST_MIDDLE + place).to_bytes(8, "big"), _bytes(element)
    elif kind not in (SET, LIST) and isinstance(document, dict):
        for name, value in document.items():
            yield _bytes(name), encode_score(_parse_score(value)) if kind == SORTED_SET else _decode_hash_field(value)
    else:
        raise CallerError(
            "a set or list must be a JSON array of strings, and a hash or sorted set must be a JSON object"
        )


def _decode_hash_field(value: Any) -> bytes | tuple[bytes, int]:
    """Decode the value of a hash field, with its expiry if it has one."""
    if not isinstance(value, dict) or value.keys() != {"value", _EXPIRY_JSON_KEY}:
        return _bytes(value)
    if type(value[_EXPIRY_JSON_KEY]) is not int or not 0 < value[_EXPIRY_JSON_KEY] <= fields.EXPIRY_MS_MAX:
        raise CallerError(f"{_EXPIRY_JSON_KEY} must be a Unix time in milliseconds")
    return _bytes(value["value"]), value[_EXPIRY_JSON_KEY]


def _decode_registers(document: Any) -> bytes:
    """Decode the registers of a HyperLogLog. Decompression stops just beyond their valid size."""
    try:
        registers = zlib.decompressobj().decompress(b64decode(document["registers"], validate=True), REGISTER_COUNT + 1)
    except TypeError, KeyError, ValueError, zlib.error:
        registers = b""
    if len(registers) != REGISTER_COUNT or max(registers) > REGISTER_MAX:
        raise CallerError('a HyperLogLog must be {"registers": "…"}, exactly as it was read')
    return registers


def _bytes(value: object) -> bytes:
    """Convert a JSON string or number to the bytes to store. Raises `CallerError`."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        return str(value).encode()
    if not isinstance(value, str):
        raise CallerError(f"fields, members and their values must be strings or numbers; got {json.dumps(value)[:32]}")
    try:
        return value.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        raise CallerError("the text in the value is not valid Unicode") from None


def _parse_score(value: object) -> float:
    try:
        score = float(value) if isinstance(value, int | float | str) and not isinstance(value, bool) else None
    except ValueError, OverflowError:
        score = None
    if score is None or isnan(score):
        raise CallerError(f"a score must be a number; got {json.dumps(value)[:32]}")
    return score
