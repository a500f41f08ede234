"""Parses, adds and formats the numbers in strings and hash fields, as Redis does.

Fractions use `Decimal` instead of `float`, so that 0.1 + 0.2 is 0.3, and every replica gets the same sum.
"""

from collections.abc import Sequence
from decimal import Decimal, InvalidOperation
from typing import Final

from quorate.base.byte_scans import decimal_in
from quorate.base.errors import CallerError
from quorate.base.ranges import COUNT_MAX, FLOAT_MAX

Number = int | Decimal
NUMBER_BYTES_MAX: Final = 256
_SMALL_INTEGER_END: Final = 1 << 60
"""Integers below this fit a machine word, so mypyc-compiled code compares them quickly."""
_ASCII_ZERO: Final = 0x30
_DECIMAL_MAX: Final = Decimal(FLOAT_MAX)
"""A comparison with the float would convert its 309 digits each time."""


def number_of(text: bytes) -> Number | None:
    """Parse `text`, or return None. Only a 64-bit integer in canonical form (`1`, not `+1`) becomes an `int`."""
    if (number := decimal_in(text, 0, len(text))) > 0 and text[0] != _ASCII_ZERO:
        return number
    if len(text) <= 20 and text.removeprefix(b"-").isdigit():
        number = int(text)
        if text == b"%d" % number and -COUNT_MAX - 1 <= number <= COUNT_MAX:
            return number
    if len(text) > NUMBER_BYTES_MAX or text.find(b"_") >= 0 or text != text.strip():
        return None
    try:
        value = Decimal(float.fromhex(text.decode()) if text.lower().find(b"x") >= 0 else text.decode())
    except ValueError, OverflowError, InvalidOperation:
        return None
    return value if value.is_finite() and value.copy_abs() <= _DECIMAL_MAX else None


def total(numbers: Sequence[int | float | Decimal]) -> Number:
    """Add `numbers`. The sum is an integer if all of them are."""
    whole = 0
    for number in numbers:
        if not isinstance(number, int):
            return _decimal_total(numbers)
        whole += number
    return whole


def _decimal_total(numbers: Sequence[int | float | Decimal]) -> Decimal:
    return sum(
        [Decimal(repr(number)) if isinstance(number, float) else Decimal(number) for number in numbers], Decimal(0)
    )


def amount_of(number: Number) -> int | float:
    """Convert `number` to the type in which a counter stores it: a 64-bit integer if possible, otherwise a float."""
    return number if isinstance(number, int) and -COUNT_MAX - 1 <= number <= COUNT_MAX else float(number)


def text_of(number: Number) -> bytes:
    """Format `number` without an exponent and without trailing zeros."""
    if isinstance(number, int):
        return str(number).encode()
    text = format(number, "f")
    return (text.rstrip("0").rstrip(".") if "." in text else text).encode()


def refuse_overflow(number: Number) -> None:
    """Raise `CallerError` for a sum that Redis would not store."""
    if isinstance(number, int) and -_SMALL_INTEGER_END < number < _SMALL_INTEGER_END:
        return
    if isinstance(number, int) and not -COUNT_MAX - 1 <= number <= COUNT_MAX:
        raise CallerError("increment or decrement would overflow")
    if not isinstance(number, int) and number.copy_abs() > _DECIMAL_MAX:
        raise CallerError("increment would produce NaN or Infinity")
