"""The old feature levels (before Quorate 0.10) that the readers of stored data must still distinguish."""

from typing import Final

FORMAT_1_LEVEL: Final = 2
"""The level that a ring gets when it is converted from data format 1. It is then migrated like any other."""
UNTRACED_LEVEL: Final = 2
"""The only level at which transactions did not mark the records that they wrote (`values.transactions.traces`)."""


def may_lack_traces(level_before: int, level_after: int) -> bool:
    """True if a backup may hold records that transactions wrote without marking them.

    The arguments are the cluster's feature levels before and after the backup was made.
    """
    return level_before <= UNTRACED_LEVEL <= level_after
