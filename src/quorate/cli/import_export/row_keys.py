"""Builds a row's key from the fields that `--key` names.

The values of several fields are joined with colons. In all but the last, a backslash precedes each colon and backslash,
so rows that differ in one of these fields never share a key.
"""

from collections.abc import Container
from typing import Any

from quorate.base.errors import CallerError
from quorate.base.keyspace import check_key

_EXTENDED_JSON_IDS = ("$oid", "$uuid", "$numberInt", "$numberLong")


def key_fields(key_field: str, present: Container[str] = ()) -> list[str]:
    """Split `--key` at its commas, unless one of the `present` fields has that whole name."""
    if "," not in key_field or key_field in present:
        return [key_field]
    return [name.strip() for name in key_field.split(",")]


def key_of(document: dict[str, Any], key_field: str) -> bytes:
    """Return the key of a row. Raises `CallerError` if it is missing or invalid."""
    *leading, last = [_key_part(document, name) for name in key_fields(key_field, document)]
    key = b":".join([*[part.replace(b"\\", b"\\\\").replace(b":", b"\\:") for part in leading], last])
    check_key(key)
    return key


def _key_part(document: dict[str, Any], field: str) -> bytes:
    if field not in document:
        raise CallerError(f"the row has no field '{field}'. Check --key")
    named = _unwrap_extended_json(document[field])
    if isinstance(named, bool) or not isinstance(named, str | int):
        raise CallerError(f"field '{field}' must be text or an integer to be a key")
    if named == "":
        raise CallerError(f"field '{field}' is empty")
    try:
        return str(named).encode()
    except UnicodeEncodeError:
        raise CallerError(f"field '{field}' is not valid Unicode") from None


def _unwrap_extended_json(value: Any) -> Any:
    """Return the text of an id as mongoexport writes it, such as {"$oid": "65a1…"}. Other values stay as they are."""
    if isinstance(value, dict) and len(value) == 1 and next(iter(value)) in _EXTENDED_JSON_IDS:
        return next(iter(value.values()))
    return value
