"""The feature levels below `base.feature_level.FEATURE_LEVEL_MIN`. No node runs at them, but stored data names them.

    1      the first two releases (data formats 1 and 2)
    2..8   the steps between those and Quorate 0.10

This module imports nothing, so every layer may use it.
"""

from __future__ import annotations

from typing import Final

FIRST_LEVEL: Final = 1
"""The level of a ring, file or report that states no level."""
FORMAT_1_LEVEL: Final = 2
"""The level that a ring gets when it is converted from data format 1. It is then migrated like any other."""
UNTRACED_LEVEL: Final = 2
"""The only level at which transactions left no traces (`values.transactions.traces`)."""


def may_lack_traces(level_before: int, level_after: int) -> bool:
    """True if a backup may hold transactions that left no traces, given the cluster's levels before and after it was
    made."""
    return level_before <= UNTRACED_LEVEL <= level_after
