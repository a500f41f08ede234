"""DynamoDB's numbers: decimals of 38 digits. They are kept as plain text, so equal numbers are equal strings."""

import re
from decimal import Context, Decimal
from typing import Final

from quorate.data.tables.errors import invalid
from quorate.data.tables.limits import DIGITS_MAX
from quorate.values.indexes.item_keys import EXPONENT_MAX, EXPONENT_MIN

_NUMBER_PATTERN: Final = re.compile(r"([+-]?)([0-9]*+)(?:\.([0-9]*+))?(?:[eE]([+-]?)0*?([0-9]{1,18}))?")
_NOT_NUMERIC_ERROR: Final = "The parameter cannot be converted to a numeric value"
_OVERFLOW_ERROR: Final = "Number overflow. Attempting to store a number with magnitude larger than supported range"
_PLAIN_INTEGER_PATTERN: Final = re.compile(r"0|-?[1-9][0-9]{0,37}")
_EXACT_CONTEXT: Final = Context(prec=EXPONENT_MAX - EXPONENT_MIN + 2 * DIGITS_MAX)
"""A decimal context with enough precision to add any two valid numbers exactly."""


def canonical_number(text: str) -> str:
    """Validate a number, and return it in plain notation without needless zeros. Raises `TableError`."""
    if _PLAIN_INTEGER_PATTERN.fullmatch(text):
        return text
    match = _NUMBER_PATTERN.fullmatch(text)
    if match is None or not (match[2] or match[3]):
        error = invalid(f"{_NOT_NUMERIC_ERROR}: {text[:256]}")
        raise error if text else error.formerly(_NOT_NUMERIC_ERROR)
    sign, whole, fraction, exponent_sign, exponent_digits = match.groups("")
    significant = (whole + fraction).lstrip("0")
    digits = significant.rstrip("0")
    exponent = int(exponent_sign + (exponent_digits or "0"))
    leading = exponent - len(fraction) + len(significant) - 1 if digits else exponent
    if leading > EXPONENT_MAX:
        raise invalid(_OVERFLOW_ERROR)
    if leading < EXPONENT_MIN:
        raise invalid("Number underflow. Attempting to store a number with magnitude smaller than supported range")
    if len(digits) > DIGITS_MAX:
        raise invalid(f"Attempting to store more than {DIGITS_MAX} significant digits in a Number")
    return format(Decimal(f"{sign}{digits}E{leading - len(digits) + 1}"), "f") if digits else "0"


def add(one: str, other: str) -> str:
    """The exact sum of two numbers. Raises `TableError` if it is out of range or has too many digits."""
    return _check_and_format(_EXACT_CONTEXT.add(Decimal(one), Decimal(other)))


def subtract(one: str, other: str) -> str:
    return _check_and_format(_EXACT_CONTEXT.subtract(Decimal(one), Decimal(other)))


def _check_and_format(exact: Decimal) -> str:
    exact = _EXACT_CONTEXT.normalize(exact)
    if len(exact.as_tuple().digits) > DIGITS_MAX:
        raise invalid(_OVERFLOW_ERROR)  # DynamoDB also reports a number with too many digits as an overflow.
    return canonical_number(str(exact))


def size_of_number(text: str) -> int:
    """A number's size as DynamoDB counts it: one byte for each pair of digits (paired from the decimal point), one for
    the exponent, and one for a minus sign."""
    if text.isdigit() and text[-1] != "0":
        return (len(text) + 3) // 2
    whole, _, fraction = text.lstrip("-").partition(".")
    paired = "0" * (len(whole) % 2) + whole + fraction
    first, end = len(paired) - len(paired.lstrip("0")), len(paired.rstrip("0"))
    return 1 + (text[0] == "-") + ((end + 1) // 2 - first // 2 if end else 0)
