"""Shows stored values as plain JSON, for people and for tools such as jq. They cannot be imported again."""

import base64
import json
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

import msgspec

from quorate.base.plain_text import printable_json
from quorate.data.tables.values import SET_TYPES

LARGE_COLLECTION: Final = {"too_large_to_show": True}
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode
_decode: Final = json.JSONDecoder(parse_float=Decimal, parse_constant=str).decode
_VALUE_CHARACTERS_MAX: Final = 80
_FIELDS_SHOWN_MAX: Final = 8


def plain_values(values: Sequence[tuple[bytes, str]], is_item: bool) -> Any:
    """Describe a key, given the data and content type of each of its siblings. None if it has none."""
    plain = [plain_value(data, content_type, is_item) for data, content_type in values]
    return {"siblings": plain} if len(plain) > 1 else next(iter(plain), None)


def plain_value(data: bytes, content_type: str, is_item: bool) -> Any:
    """JSON is decoded, also if a Redis client has stored it as text. A table's item loses its types."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}
    if content_type.partition(";")[0].endswith("json") or text.startswith(("{", "[")):
        with suppress(ValueError, RecursionError, ArithmeticError):
            document = _decode(text)
            return to_plain_json({"M": document}) if is_item else document
    return text


def to_plain_json(value: dict[str, Any]) -> Any:
    """Remove the types from a value in DynamoDB JSON."""
    ((kind, content),) = value.items()
    if kind == "M":
        return {name: to_plain_json(one) for name, one in content.items()}
    if kind == "L" or kind in SET_TYPES:
        return [to_plain_json(one if kind == "L" else {kind[0]: one}) for one in content]
    return Decimal(content) if kind == "N" else None if kind == "NULL" else content


def encode_plain(document: Any) -> bytes:
    """Encode `document` as JSON on one line, with its numbers exact, and its control characters escaped."""
    try:
        return printable_json(_encode(document).decode()).encode()
    except UnicodeError:  # Collections have lone surrogates for bytes that are not UTF-8.
        return json.dumps(document, default=float, separators=(",", ":")).encode()


def describe_value(value: Any) -> str:
    text = encode_plain(value).decode()
    return text if len(text) <= _VALUE_CHARACTERS_MAX else f"{text[:_VALUE_CHARACTERS_MAX]}…"


def describe_difference(before: Any, after: Any) -> str:
    """For two objects, name only the fields that differ."""
    if not (isinstance(before, dict) and isinstance(after, dict)) or before == after:
        return f"{describe_value(before)} -> {describe_value(after)}"
    names = [name for name in before | after if (name in before, before.get(name)) != (name in after, after.get(name))]
    sides = [
        [describe_value(one[name]) if name in one else "(none)" for one in (before, after)]
        for name in names[:_FIELDS_SHOWN_MAX]
    ]
    fields = [f"{name}: {old} -> {new}" for name, (old, new) in zip(names, sides, strict=False)]
    return ", ".join(fields + [f"and {len(names) - len(fields):,} more"] * (len(names) > len(fields)))
