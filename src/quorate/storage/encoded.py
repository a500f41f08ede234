"""Reads single fields of a msgpack encoding. Compiled, that costs a fraction of decoding all of it.

`at` is the position of a value's first byte. The functions raise `IndexError` if the value is not what they expect.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from mypy_extensions import i64

FIXMAP: Final = 0x80
FIXARRAY: Final = 0x90
_FIXSTR: Final = 0xA0
"""A short map, array or string begins with one of these bytes plus its length."""
_NIL: Final = 0xC0
FALSE: Final = 0xC2
_BIN_8: Final = 0xC4
_BIN_32: Final = 0xC6
_UINT_8: Final = 0xCC
_UINT_64: Final = 0xCF
_INT_8: Final = 0xD0
_INT_64: Final = 0xD3
_NEGATIVE_FIXINT: Final = 0xE0
_STR_8: Final = 0xD9
_ARRAY_16: Final = 0xDC
_UINT_64_BYTES: Final = 9
_MANY_IDS_MIN: Final = 64


def uint_at(encoded: bytes, at: i64) -> i64:
    """An unsigned integer below 2**63."""
    first: i64 = encoded[at]
    if first < FIXMAP:
        return first
    if not _UINT_8 <= first <= _UINT_64 or (first == _UINT_64 and encoded[at + 1] >= 0x80):
        raise IndexError("not a small unsigned integer")
    return _read_uint(encoded, at + 1, 1 << (first - _UINT_8))


def array_length(encoded: bytes, at: i64) -> i64:
    first: i64 = encoded[at]
    if first == _ARRAY_16:
        return _read_uint(encoded, at + 1, 2)
    if not FIXARRAY <= first < _FIXSTR:
        raise IndexError("not a short array")
    return first - FIXARRAY


def first_item(encoded: bytes, at: i64) -> i64:
    """The position of the first item of an array that `array_length` accepts."""
    return at + 3 if encoded[at] == _ARRAY_16 else at + 1


def skip_values(encoded: bytes, at: i64, count: i64) -> i64:
    """The position after the `count` values that begin at `at`, or the end if one has an unexpected type."""
    while count:
        first: i64 = encoded[at]
        at += 1
        count -= 1
        if first == _UINT_64:
            at += 8
        elif first < FIXMAP:
            continue
        elif first < FIXARRAY:
            count += 2 * (first - FIXMAP)
        elif first < _FIXSTR:
            count += first - FIXARRAY
        elif first < _NIL:
            at += first - _FIXSTR
        elif first in (_BIN_8, _STR_8):
            length: i64 = encoded[at]
            at += 1 + length
        elif _UINT_8 <= first < _UINT_64:
            at += 1 << (first - _UINT_8)
        elif _BIN_8 < first <= _BIN_32:
            width: i64 = 1 << (first - _BIN_8)
            at += width + _read_uint(encoded, at, width)
        elif first == _ARRAY_16:
            items: i64 = _read_uint(encoded, at, 2)
            skipped: i64 = items if _are_many_ids(encoded, at + 2, items) else 0
            at += 2 + _UINT_64_BYTES * skipped
            count += items - skipped
        elif _INT_8 <= first <= _INT_64:
            at += 1 << (first - _INT_8)
        elif _BIN_8 < first < _NEGATIVE_FIXINT:
            return len(encoded)
    return at


def _are_many_ids(encoded: bytes, at: i64, count: i64) -> bool:
    """True if the `count` items at `at` are many, and all have 64 bits, so that one step can skip them."""
    if count < _MANY_IDS_MIN or encoded[at] != _UINT_64:
        return False
    return encoded[at : at + _UINT_64_BYTES * count : _UINT_64_BYTES] == b"\xcf" * count


def _read_uint(encoded: bytes, at: i64, width: i64) -> i64:
    number: i64 = 0
    for place in range(at, at + width):
        number = number << 8 | encoded[place]
    return number
