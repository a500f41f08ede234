"""Backups from below `FEATURE_LEVEL_MIN`. Their records need no conversion, but may lack the traces of transactions."""

from __future__ import annotations

from quorate.compat.levels import UNTRACED_LEVEL


def may_lack_traces(level_before: int, level_after: int) -> bool:
    """True if a backup may hold transactions that left no traces, given the cluster's levels before and after it was
    made."""
    return level_before <= UNTRACED_LEVEL <= level_after
