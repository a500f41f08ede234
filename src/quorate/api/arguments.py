"""Parses the arguments that the Redis protocol and HTTP have in common.

Each function converts bytes to a value, or raises a `CallerError` that refers to the argument by `name`.
"""

from collections.abc import Callable
from typing import Any, Final

from xxhash import xxh3_64_intdigest

from quorate.base.byte_scans import decimal_in
from quorate.base.errors import CallerError
from quorate.base.limits import CONTENT_TYPE_BYTES_MAX, KEY_BYTES_MAX, OPERATION_ID_BYTES_MAX

Convert = Callable[[bytes], Any]
"""Converts an argument's text to its value. Raises `CallerError`."""

NOT_AN_INTEGER: Final = "value is not an integer or out of range"
MUST_BE_POSITIVE: Final = "value is out of range, must be positive"
INTEGER_DIGITS_MAX: Final = 19
_CURSOR_BYTES_MAX: Final = 4 * KEY_BYTES_MAX
_MINUS_SIGN: Final = 0x2D


def parse_integer(
    text: bytes, name: str, least: int, most: int, wording: str = NOT_AN_INTEGER, beyond: str = ""
) -> int:
    """Parse an integer between `least` and `most`, inclusive.

    The error message begins with `wording`, which is Redis's text, because client libraries match it. If `beyond` is
    given, it replaces `wording` for a number that is out of range.
    """
    end = len(text)
    begin = 1 if end and text[0] == _MINUS_SIGN else 0
    number = decimal_in(text, begin, end)
    # A 64-bit integer can have one digit more than `decimal_in` parses.
    if end - begin == INTEGER_DIGITS_MAX and text[begin:].isdigit():
        number = int(text[begin:])
    if number < 0:
        raise _error_with_advice(wording, f"{name} must be an integer; got '{text[:32].decode('latin-1')}'")
    if begin:
        number = -number
    if not least <= number <= most:
        raise _error_with_advice(beyond or wording, f"{name} must be from {least} to {most}; got {number}")
    return number


def _error_with_advice(wording: str, advice: str) -> CallerError:
    # Add no advice to these errors: they are clear without it, and clients match their whole text.
    if wording.endswith(("' command", "must be positive")):
        return CallerError(wording)
    return CallerError(f"{wording}: {advice}" if wording else advice)


def integer_option(name: str, least: int, most: int, wording: str = NOT_AN_INTEGER, beyond: str = "") -> Convert:
    """Return a parser for an option whose value is an integer between `least` and `most`."""
    return lambda text: parse_integer(text, name, least, most, wording, beyond)


def hash_operation_id(text: bytes, name: str = "OP") -> int:
    """Hash a client's operation id to the 64 bits that a record stores. The result is never 0, which means no id."""
    if not 1 <= len(text) <= OPERATION_ID_BYTES_MAX:
        raise CallerError(f"{name} must have 1 to {OPERATION_ID_BYTES_MAX} bytes, but has {len(text)}")
    return xxh3_64_intdigest(text) or 1


def content_type(text: bytes, name: str = "TYPE") -> str:
    """Parse and validate a value's content type."""
    if len(text) > CONTENT_TYPE_BYTES_MAX:
        raise CallerError(f"{name} has at most {CONTENT_TYPE_BYTES_MAX} bytes; this one has {len(text)}")
    found = text.decode("latin-1")
    if not (found.isascii() and found.isprintable()):
        raise CallerError(f"{name} must be printable ASCII, such as application/json")
    return found


def parse_prefix(text: bytes, name: str = "PREFIX") -> bytes:
    if len(text) > KEY_BYTES_MAX:
        raise CallerError(f"{name} has at most {KEY_BYTES_MAX} bytes; this one has {len(text)}")
    return text


def parse_cursor(text: bytes, name: str = "CURSOR") -> str:
    if len(text) > _CURSOR_BYTES_MAX or not text.isascii():
        raise CallerError(f"{name} did not come from an earlier page. Start again without it")
    return text.decode("ascii")
