"""The fence: the reasons why this node takes no writes. While there is one, it is *fenced*; it still answers reads.

A node without room goes on with all that makes room: it hands over hints and the partitions that it no longer
replicates, fills new nodes, and deletes what it may. So adding nodes helps a cluster whose disks are full.
"""

from __future__ import annotations

from enum import IntEnum


class Cause(IntEnum):
    """The gravest first. Those from `DISK_FULL` on end without a restart."""

    ENDED = 0
    """It is no member any more, or another process lives with its identity."""
    DISK_FAILED = 1
    DISK_FULL = 2
    RESERVE_USED = 3
    """The free space would not suffice for the engine's next flush and merge."""
    DISK_BEHIND = 4
    """The engine has too much to flush or merge."""
    NEARLY_FULL = 5
    """It sets only `ReadOnlyMode.no_growth`."""


class ReadOnlyMode:
    """One node's."""

    __slots__ = ("_reasons", "broken", "no_growth", "reason")

    def __init__(self) -> None:
        self._reasons: dict[Cause, str] = {}
        self.reason = ""
        """The gravest reason, for people; empty: the node is not fenced."""
        self.broken = ""
        """The same, unless the disk is merely full or behind."""
        self.no_growth = ""
        """Why this node coordinates no write that adds data: `reason`, or else that the disk is nearly full."""

    def enter(self, cause: Cause, reason: str) -> bool:
        """Fence the node. False: it was fenced for that already, and the first reason stands."""
        if cause in self._reasons:
            return False
        self._reasons[cause] = reason
        self._settle()
        return True

    def lift(self, cause: Cause) -> bool:
        """False: there was no such reason."""
        if self._reasons.pop(cause, None) is None:
            return False
        self._settle()
        return True

    def has(self, cause: Cause) -> bool:
        return cause in self._reasons

    @property
    def lacks_space(self) -> bool:
        return any(map(self.has, (Cause.DISK_FULL, Cause.RESERVE_USED, Cause.NEARLY_FULL)))

    def _settle(self) -> None:
        gravest = min(self._reasons, default=Cause.DISK_FULL)
        self.no_growth = self._reasons.get(gravest, "")
        self.reason = "" if gravest is Cause.NEARLY_FULL else self.no_growth
        self.broken = "" if gravest >= Cause.DISK_FULL else self.reason
