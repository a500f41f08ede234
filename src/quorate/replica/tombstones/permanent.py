"""Recognises the commonest record, one plain value without a TTL, in its msgpack encoding.

Every write of a replica runs this test. Compiled, it costs a fraction of decoding the record.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from quorate.dynamo.versions.record_types import TOMBSTONE
from quorate.values.registers.registers import may_have_pending

if TYPE_CHECKING:
    from mypy_extensions import i64

_MSGPACK_FIXMAP: Final = 0x80
_MSGPACK_FIXARRAY: Final = 0x90
_MSGPACK_FIXSTR: Final = 0xA0
"""A short map, array or string begins with one of these bytes plus its length."""
_MSGPACK_NIL: Final = 0xC0
_MSGPACK_BIN_8: Final = 0xC4
_MSGPACK_BIN_32: Final = 0xC6
_MSGPACK_UINT_8: Final = 0xCC
_MSGPACK_UINT_64: Final = 0xCF
_MSGPACK_STR_8: Final = 0xD9
_MSGPACK_ARRAY_16: Final = 0xDC
_RECORD_FIELDS: Final = 3
_ELEMENT_BYTES_MIN: Final = 23
"""A lower bound on the encoded size of a collection element. Its actor and time alone take 18 bytes."""
_SIBLING_FIELDS: Final = 10
_KIND_FIELD_INDEX: Final = 5
"""The position of `Sibling.kind` among a sibling's encoded fields. `expiry_ms` comes next."""


def is_permanent(body: bytes) -> bool:
    """True if the encoded record has one value, and no TTL, elements or open transaction.

    A result of False proves nothing, because it is also returned for rare encodings.
    """
    try:
        at: i64 = _skip_values(body, 1, 1)
        if body[at] != _MSGPACK_FIXARRAY + 1 or body[at + 1] != _MSGPACK_FIXARRAY + _SIBLING_FIELDS:
            return False
        at = _skip_values(body, at + 2, _KIND_FIELD_INDEX)
        kind: i64 = body[at]
        at = at + 1 if kind < _MSGPACK_FIXMAP else _skip_values(body, at, 1)
        if kind == TOMBSTONE or body[at] != 0:
            return False
        is_plain = body[0] == _MSGPACK_FIXARRAY + _RECORD_FIELDS
        if is_plain and len(body) - at < _ELEMENT_BYTES_MIN:
            return True
        elements: i64 = _skip_values(body, at + 1, _SIBLING_FIELDS - _KIND_FIELD_INDEX - 2)
        return body[elements] == _MSGPACK_FIXARRAY and (is_plain or not may_have_pending(body))
    except IndexError:
        return False


def _skip_values(encoded: bytes, at: i64, count: i64) -> i64:
    """The position after the `count` values that begin at `at`, or the end if one has an unexpected type."""
    while count:
        first: i64 = encoded[at]
        at += 1
        count -= 1
        if first == _MSGPACK_UINT_64:
            at += 8
        elif first < _MSGPACK_FIXMAP:
            continue
        elif first < _MSGPACK_FIXARRAY:
            count += 2 * (first - _MSGPACK_FIXMAP)
        elif first < _MSGPACK_FIXSTR:
            count += first - _MSGPACK_FIXARRAY
        elif first < _MSGPACK_NIL:
            at += first - _MSGPACK_FIXSTR
        elif first in (_MSGPACK_BIN_8, _MSGPACK_STR_8):
            at += 1 + _read_uint(encoded, at, 1)
        elif _MSGPACK_UINT_8 <= first < _MSGPACK_UINT_64:
            at += 1 << (first - _MSGPACK_UINT_8)
        elif _MSGPACK_BIN_8 < first <= _MSGPACK_BIN_32:
            width: i64 = 1 << (first - _MSGPACK_BIN_8)
            at += width + _read_uint(encoded, at, width)
        elif first == _MSGPACK_ARRAY_16:
            count += _read_uint(encoded, at, 2)
            at += 2
        else:
            return len(encoded)
    return at


def _read_uint(encoded: bytes, at: i64, width: i64) -> i64:
    number: i64 = 0
    for place in range(at, at + width):
        number = number << 8 | encoded[place]
    return number
