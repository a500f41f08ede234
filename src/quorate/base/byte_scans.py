"""Searches and parses the short texts in requests, byte by byte.

When mypyc compiles this module, these loops are several times faster than `bytes.find`, `bytes.partition` and `int`.
`i64` is a machine integer in compiled code, and a plain `int` otherwise.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from mypy_extensions import i64

DIGITS_MAX: Final = 18
"""Any number with at most this many digits fits into a 64-bit integer."""
_INDENT_MAX: Final = 64
_ASCII_SPACE: Final = 0x20
_ASCII_ZERO: Final = 0x30
_ASCII_BRACKET: Final = 0x5B
_ASCII_BRACE: Final = 0x7B


def index_of(text: bytes, byte: i64, limit: i64) -> int:
    """Where `byte` first occurs among the first `limit` bytes of `text`, or -1."""
    end: i64 = len(text)
    at: i64 = 0
    while at < end and at < limit:
        if text[at] == byte:
            return at
        at += 1
    return -1


def is_object_or_array(value: bytes) -> bool:
    """True if `value` begins like a JSON object or array."""
    end: i64 = len(value)
    at: i64 = 0
    while at < end and at < _INDENT_MAX:
        byte: i64 = value[at]
        if byte > _ASCII_SPACE:
            return byte in (_ASCII_BRACE, _ASCII_BRACKET)
        at += 1
    return False


def decimal_in(text: bytes, begin: i64, end: i64) -> int:
    """The number in `text[begin:end]` if that consists of 1 to `DIGITS_MAX` digits, or else -1."""
    if not 0 < end - begin <= DIGITS_MAX:
        return -1
    number: i64 = 0
    for at in range(begin, end):
        digit: i64 = text[at]
        digit -= _ASCII_ZERO
        if not 0 <= digit <= 9:
            return -1
        number = number * 10 + digit
    return number
