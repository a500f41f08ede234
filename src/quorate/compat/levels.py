"""The feature levels between the second release and Quorate 0.10 that matter to the readers of stored data."""

from __future__ import annotations

from typing import Final

FORMAT_1_LEVEL: Final = 2
"""The level that a ring gets when it is converted from data format 1. It is then migrated like any other."""
UNTRACED_LEVEL: Final = 2
"""The only level at which transactions left no traces (`values.transactions.traces`)."""


def may_lack_traces(level_before: int, level_after: int) -> bool:
    """True if a backup may hold transactions that left no traces, given the cluster's levels before and after it was
    made."""
    return level_before <= UNTRACED_LEVEL <= level_after
