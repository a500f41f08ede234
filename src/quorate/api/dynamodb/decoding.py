"""Turns the body of a request, which may be compressed, into a checked document, within bounds on time and memory.

For a large body, the decoded size is estimated first, and charged to the clients' memory budget. A body with many
values is decoded part by part, and its items are checked in steps. Other requests run in between.
"""

import re
import zlib
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from quorate.api.dynamodb.call import Document
from quorate.api.dynamodb.shapes import Shape, too_many_elements_error, validate_shape
from quorate.base.limits import KIB, MIB
from quorate.base.steps import Divided
from quorate.data.session import Session
from quorate.data.tables import limits
from quorate.data.tables.errors import TableError, invalid
from quorate.data.tables.limits import REQUEST_BYTES_MAX
from quorate.data.tables.storage import estimate_json_size
from quorate.data.tables.values import ITEM_TOO_LARGE, TOO_DEEP_ERROR, validate_in_steps

_CHECKS_TABLE_NAME_FIRST: Final = ("CreateTable", "UpdateTable", "DeleteTable", "DescribeTable")
"""These operations have a special error message for a missing `TableName`."""
_MULTI_ITEM_OPERATIONS: Final = ("BatchWriteItem", "TransactWriteItems", "BatchExecuteStatement", "ExecuteTransaction")
_ITEM_JSON_BYTES_MAX: Final = 4 * MIB
"""The limit on the JSON of one item, and of a request for one item. It bounds the time of one decoding step."""
_PART_BYTES: Final = 256 * KIB
"""A JSON list or object above this size is decoded one element at a time, unless it is a single item."""
_ONE_STEP_VALUES_MAX: Final = 4_096
"""A request with at most this many values is decoded and validated in a single step."""
_MAPS_OF_VALUES: Final = ("Item", "Key", "Keys", "ExclusiveStartKey", "ExpressionAttributeValues")
"""The parameters that map names to attribute values. Any other parameter with the shape `ATTRIBUTES` is a single
attribute value."""
_INVALID_UTF8_MESSAGE: Final = (
    "A string is not valid UTF-8. It may contain half of a surrogate pair, as after cutting an emoji in two. "
    "Cut strings between characters, or send the value as binary (B)"
)
_HIGH_SURROGATE_ESCAPE: Final = re.compile(rb"\\u[dD][89abAB]")
_JSON_DECODER: Final = msgspec.json.Decoder()
_OBJECT_DECODER: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
_ARRAY_DECODER: Final = msgspec.json.Decoder(list[msgspec.Raw])
DECOMPRESSION_ERROR_TYPE: Final = "InternalFailure"
"""DynamoDB reports a body that it cannot decompress with the status 500."""
_WINDOW_BITS_BY_ENCODING: Final = {"gzip": 16 + zlib.MAX_WBITS, "deflate": zlib.MAX_WBITS}
_GZIP_MEMBERS_MAX: Final = 16
"""The most gzip streams ("members") that one body may concatenate."""


def decode_small_request(shape: Shape, target: str, body: bytes) -> Document:
    """Decode and validate a request in one step. Raises `TableError`."""
    return _validate_request(shape, target, _decode_json(_JSON_DECODER, body))


async def decode_large_request(session: Session, shape: Shape, target: str, body: bytes) -> Document:
    """Decode and validate a request in steps. Raises `TableError`, or `Failed` if the node has no memory for it now."""
    if len(body) > _ITEM_JSON_BYTES_MAX and not target.endswith(_MULTI_ITEM_OPERATIONS):
        raise invalid(ITEM_TOO_LARGE)
    long_steps = session.database.long_steps
    size = await long_steps.run(estimate_json_size(body))
    if size.values > limits.REQUEST_VALUES_MAX or size.decoded_bytes > limits.REQUEST_DECODED_BYTES_MAX:
        raise invalid("The request contains too many values. Send fewer items in each request")
    session.reserve(size.decoded_bytes)
    if size.values <= _ONE_STEP_VALUES_MAX and size.decoded_bytes - len(body) <= MIB:
        return decode_small_request(shape, target, body)
    request = _validate_request(shape, target, await long_steps.run(_decode_in_steps(shape, msgspec.Raw(body.strip()))))
    await long_steps.run(_check_values(shape, request, ""))
    return request


def _decode_json(decoder: msgspec.json.Decoder[Any], text: bytes | msgspec.Raw) -> Any:
    try:
        return decoder.decode(text)
    except RecursionError:
        raise invalid(TOO_DEEP_ERROR) from None
    except ValueError as error:
        # Near the end of the text, the decoder reports a lone surrogate as truncated input.
        is_text = "surrogate" in str(error) or (
            "truncated" in str(error) and _HIGH_SURROGATE_ESCAPE.search(memoryview(text)[-12:])
        )
        message = _INVALID_UTF8_MESSAGE if is_text or isinstance(error, UnicodeError) else str(error)
        raise TableError("SerializationException", message) from None


def _validate_request(shape: Shape, target: str, given: Any) -> Document:
    if not isinstance(given, dict):
        raise TableError("SerializationException", "The request is not a JSON object")
    if given.get("TableName") is None and target.endswith(_CHECKS_TABLE_NAME_FIRST):
        raise invalid("The parameter 'TableName' is required but was not present in the request")
    return validate_shape(shape, given)


def _decode_in_steps(shape: Shape, text: msgspec.Raw) -> Divided[Any]:
    """Decode `text` one part at a time. Unknown members of a large structure are skipped."""
    yield
    opening = b"[" if shape.kind is list else b"{"
    if len(text) <= _PART_BYTES or (shape.members or shape.element) is None or memoryview(text)[:1] != opening:
        if len(text) > _ITEM_JSON_BYTES_MAX:
            raise invalid(ITEM_TOO_LARGE)
        return _decode_json(_JSON_DECODER, text)
    parts = _decode_json(_ARRAY_DECODER if shape.kind is list else _OBJECT_DECODER, text)
    if len(parts) > limits.REQUEST_ELEMENTS_MAX:
        raise too_many_elements_error()
    found: Any = [None] * len(parts) if shape.kind is list else {}
    for place in _keys_or_indexes(parts):
        if inner := shape.element or (shape.members or {}).get(place):
            found[place] = yield from _decode_in_steps(inner, parts[place])
    return found


def _keys_or_indexes(container: list[Any] | Document) -> Iterable[Any]:
    return range(len(container)) if isinstance(container, list) else container


def _check_values(shape: Shape, container: Any, name: str) -> Divided[None]:
    """Replace the attribute values in a part of a request by validated ones, so that the operation need not validate
    them again. `name` is the parameter that contains this part."""
    for place in _keys_or_indexes(container):
        inner = shape.element or (shape.members or {})[place]
        member = place if shape.members else name
        if inner.members or inner.element:
            yield from _check_values(inner, container[place], member)
        elif inner.kind is dict and member in _MAPS_OF_VALUES:
            yield from _check_map(container[place], member)
        elif inner.kind is dict:
            container[place] = yield from validate_in_steps(container[place], limits.ITEM_BYTES_MAX)


def _check_map(values: Document, name: str) -> Divided[None]:
    """Replace the attribute values in `values` by validated ones, and enforce the limit on their total size."""
    left_bytes = limits.ITEM_BYTES_MAX
    if name == "ExpressionAttributeValues":
        left_bytes = limits.SUBSTITUTED_BYTES_MAX
        if len(values) > limits.REQUEST_ELEMENTS_MAX:
            raise too_many_elements_error()
    for key, value in values.items():
        values[key] = checked = yield from validate_in_steps(value, left_bytes)
        left_bytes -= len(key) + checked.size
        yield


def decompress_body(encoding: str, body: bytes) -> bytes:
    """Decompress `body` by its `Content-Encoding`, up to the size limit of a request. Raises `TableError`."""
    window, plain = _WINDOW_BITS_BY_ENCODING.get(encoding.lower()), b""
    if window is None:
        raise _decompression_error(f"the encoding {encoding[:32]} is not supported; use gzip or deflate")
    for _ in range(_GZIP_MEMBERS_MAX):
        part = zlib.decompressobj(window)
        try:
            plain += part.decompress(body, REQUEST_BYTES_MAX + 1 - len(plain))
        except zlib.error as error:
            raise _decompression_error(str(error)) from None
        if len(plain) > REQUEST_BYTES_MAX:
            raise _decompression_error(f"it has more than {REQUEST_BYTES_MAX} bytes")
        if not part.eof:
            raise _decompression_error("it is truncated")
        body = part.unused_data
        if not body:
            return plain
    raise _decompression_error(f"it has more than {_GZIP_MEMBERS_MAX} parts")


def _decompression_error(reason: str) -> TableError:
    return TableError(DECOMPRESSION_ERROR_TYPE, f"Nothing was done, because the body cannot be decompressed: {reason}")
