"""Names an item after its stored key (`table` shows the layout), for operators. It needs no table description.

A stored key does not have the types of its parts, so a binary part that is valid UTF-8 appears as text.
"""

import re
from base64 import b64encode
from decimal import Decimal
from typing import Final

from quorate.base.keyspace import canonical_name
from quorate.data.tables.primary_keys import SORT_SEPARATOR
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.values.indexes.item_keys import EXPONENT_MIN

_HEAD: Final = re.compile(rb"[ir][0-9a-f]{4}\{[0-9a-f]{4}\}(..)", re.DOTALL)
_NUMBER: Final = re.compile(rb"\x02|\x03.\d+|\x01.\d+~", re.DOTALL)


def readable_name(bucket: bytes, key: bytes) -> str:
    """Return any key's name with its bucket, as the audit log has it."""
    return canonical_name(bucket, readable_key(bucket, key)).decode(errors="backslashreplace")


def readable_key(bucket: bytes, key: bytes) -> bytes:
    """Return an item's partition key and sort key, as `quorate history` takes them. Any other key is unchanged."""
    head = _HEAD.match(key) if bucket.startswith(BUCKET_PREFIX) else None
    if head is None:
        return key
    end = head.end() + int.from_bytes(head[1])
    parts = key[head.end() : end], key[end:].removeprefix(SORT_SEPARATOR)
    return b" ".join([_readable_part(part) for part in parts if part])


def _readable_part(part: bytes) -> bytes:
    if _NUMBER.fullmatch(part):
        return f"{_decode_number(part):f}".encode()
    try:
        part.decode()
    except UnicodeDecodeError:
        return b64encode(part)
    return part


def _decode_number(part: bytes) -> Decimal:
    """The inverse of `sortable_bytes`."""
    if len(part) == 1:
        return Decimal(0)
    is_negative = part.endswith(b"~")
    exponent, digits = part[1], [int(digit) for digit in part[2:].decode().removesuffix("~")]
    if is_negative:
        exponent, digits = 255 - exponent, [9 - digit for digit in digits]
    return Decimal((is_negative, digits, exponent + EXPONENT_MIN - len(digits) + 1))
