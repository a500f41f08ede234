"""Completes the types in an item of NoSQL Workbench, which saves a map or list as its user has typed it.

{"M": {"on": true, "size": {"N": 4}}} becomes {"M": {"on": {"BOOL": true}, "size": {"N": "4"}}}.
"""

from decimal import Decimal
from typing import Any, Final

import msgspec

from quorate.cli.import_export.dynamodb_items import to_attribute_value

_decode_item: Final = msgspec.json.Decoder(dict[str, Any], float_hook=Decimal).decode
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode


def with_all_types(text: bytes) -> bytes:
    """Return the item `text` in strict DynamoDB JSON. What is invalid stays, so that the import rejects it."""
    try:
        return _encode({name: _as_typed(value) or value for name, value in _decode_item(text).items()})
    except ValueError, ArithmeticError, RecursionError:
        return text


def _as_typed(value: Any) -> dict[str, Any] | None:
    """Return the strict form of a value that names its type, or None if it names none."""
    match list(value.items()) if isinstance(value, dict) else None:
        case [("M", dict() as members)]:
            return {"M": {name: _nested(one) for name, one in members.items()}}
        case [("L", list() as elements)]:
            return {"L": [_nested(one) for one in elements]}
        case [("N", number)] if _is_number(number):
            return {"N": str(number)}
        case [("NS", list() as numbers)]:
            return {"NS": [str(one) if _is_number(one) else one for one in numbers]}
        case [("BOOL" | "NULL" as kind, True | False | "true" | "false" as truth)]:
            return {kind: truth in (True, "true")}
        case [("S" | "N" | "B", str())] | [("SS" | "BS", list())]:
            return dict(value)
        case _:
            return None


def _nested(value: Any) -> dict[str, Any]:
    if typed := _as_typed(value):
        return typed
    if isinstance(value, dict | list):
        return _nested({"M" if isinstance(value, dict) else "L": value})
    return to_attribute_value(value)


def _is_number(value: Any) -> bool:
    return type(value) in (int, Decimal)
