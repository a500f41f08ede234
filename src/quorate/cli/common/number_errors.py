"""Rewords click's errors about numbers, such as "0 is not in the range 1<=x<=64", for every command."""

from __future__ import annotations

import re
from typing import Final

import click

_NOT_A_NUMBER_PATTERN: Final = re.compile(r"is not a valid (integer|float)(?: range)?\.")
_OUT_OF_RANGE_PATTERN: Final = re.compile(r"is not in the range \S+\.")


def reword_number_error(error: click.BadParameter) -> str:
    """Return the message of `error` in ordinary English. Messages about anything but numbers are unchanged."""
    kind = error.param.type if error.param else None
    seconds = getattr(kind, "seconds", None)  # A `Duration` adds its own advice to the message.
    limits = _describe_limits(seconds or kind)
    if found := _NOT_A_NUMBER_PATTERN.search(error.message):
        noun = "a whole number" if found[1] == "integer" else "a number"
        advice = f" It must be {limits}." if limits and not seconds else ""
        return error.message.replace(found[0], f"is not {noun}.{advice}")
    if limits:
        unit = " (in seconds)" if seconds else ""
        return _OUT_OF_RANGE_PATTERN.sub(f"is out of range. It must be {limits}{unit}.", error.message)
    return error.message


def _describe_limits(kind: object) -> str:
    if not isinstance(kind, click.IntRange | click.FloatRange):
        return ""
    limits = [
        f"{'more than' if kind.min_open else 'at least'} {kind.min}" if kind.min is not None else "",
        f"{'less than' if kind.max_open else 'at most'} {kind.max}" if kind.max is not None else "",
    ]
    return " and ".join(filter(None, limits))
