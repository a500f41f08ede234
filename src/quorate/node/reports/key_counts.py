"""The request for an exact number of keys (`node.reports.key_count`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple


class CountRequest(NamedTuple):
    bucket: bytes
    """Only this one; empty: all."""
    counts: Callable[[bytes], bool]
    """True for the name of a bucket whose keys count."""
    is_wanted: Callable[[], bool]
    """The count ends when this turns false."""
