"""The request for an exact number of keys (`node.reports.key_count`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple


class CountRequest(NamedTuple):
    bucket: bytes
    """The only bucket to count, or empty for all."""
    counts: Callable[[bytes], bool]
    """Returns True for the name of each bucket whose keys should be counted."""
    is_wanted: Callable[[], bool]
    """Returns False once the caller no longer needs the result, which ends the count."""
