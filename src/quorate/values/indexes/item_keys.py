"""The byte strings that order the items of a DynamoDB table, and the entries of its indexes.

An item is stored as DynamoDB's JSON, such as `{"id": {"S": "a"}}`, with numbers in plain decimal notation. Bytes
compare as DynamoDB compares values: strings by UTF-8, binaries as unsigned bytes, numbers by value.

This is a stored format.
"""

from binascii import a2b_base64
from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any, Final

EXPONENT_MIN: Final = -130
EXPONENT_MAX: Final = 125
PART_END: Final = b"\x00\x01"
"""Ends each attribute in an index's sort key. It sorts before any continuation of the attribute's value."""
_COMPLEMENT: Final = bytes.maketrans(b"0123456789", b"9876543210")


def sortable_bytes(kind: str, text: str) -> bytes:
    """Encode a valid value of the type `S`, `N` or `B` as bytes that sort like the value."""
    if kind == "S":
        return text.encode()
    if kind == "B":
        return a2b_base64(text)
    digits = text.replace(".", "").lstrip("-").strip("0").encode()
    if not digits:
        return b"\x02"
    is_whole = text.isascii() and text.isdigit() and text[0] != "0"
    exponent = (len(text) - 1 if is_whole else Decimal(text).adjusted()) - EXPONENT_MIN
    if text[0] == "-":
        return bytes([1, 255 - exponent]) + digits.translate(_COMPLEMENT) + b"~"
    return bytes([3, exponent]) + digits


def escape_part(part: bytes) -> bytes:
    """Escape `part` so that it cannot contain `PART_END`. Escaping preserves the order."""
    return part.replace(b"\x00", b"\x00\xff")


def term_of(item: Mapping[str, Any], attributes: Iterable[tuple[str, str]]) -> bytes | None:
    """The item's sort key in an index on these (name, type) pairs, or None if the item lacks one of the attributes.

    No sort key is a prefix of another, so appending the item's key does not change their order.
    """
    term = b""
    for name, kind in attributes:
        text = item.get(name, {}).get(kind)
        if not text:
            return None
        term += escape_part(sortable_bytes(kind, text)) + PART_END
    return term
