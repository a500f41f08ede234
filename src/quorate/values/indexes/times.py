"""Parses the values of a time index. This is a stored format.

`datetime.fromisoformat` is not used: what it accepts depends on the version of Python, and replicas must agree.
"""

import re
from datetime import datetime, timedelta
from typing import Final

_TIME_PATTERN: Final = re.compile(
    rb"(\d{4})(?:-(\d\d)(?:-(\d\d)"
    rb"(?:[Tt ](\d\d)(?::(\d\d)(?::(\d\d)(?:\.(\d{1,9}))?)?)?"
    rb"(?:[Zz]|([+-])([01]\d|2[0-3])(?::?([0-5]\d))?)?)?)?)?"
)


def nanoseconds_of(text: bytes) -> int | None:
    """Return the nanoseconds from the year 1 to an ISO 8601 time, or None if `text` is not one.

    A time without an offset counts as UTC. A shortened time, such as 2026-03, means the start of that period.
    """
    found = _TIME_PATTERN.fullmatch(text)
    if found is None:
        return None
    year, month, day, hour, minute, second, fraction, sign, offset_hours, offset_minutes = found.groups(b"")
    try:
        local = datetime(int(year), int(month or 1), int(day or 1), int(hour or 0), int(minute or 0), int(second or 0))
    except ValueError:
        return None
    offset = timedelta(hours=int(offset_hours or 0), minutes=int(offset_minutes or 0))
    elapsed = local - datetime.min + (offset if sign == b"-" else -offset)
    return elapsed // timedelta(seconds=1) * 10**9 + int(fraction.ljust(9, b"0"))
