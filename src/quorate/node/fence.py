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
    DISK_BEHIND = 3
    """The engine has too much to flush or merge."""


class Fence:
    """One node's."""

    __slots__ = ("_reasons", "broken", "reason")

    def __init__(self) -> None:
        self._reasons: dict[Cause, str] = {}
        self.reason = ""
        """The gravest reason, for people; empty: the node is not fenced."""
        self.broken = ""
        """The same, unless the disk is merely full or behind."""

    def put_up(self, cause: Cause, reason: str) -> bool:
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

    def _settle(self) -> None:
        gravest = min(self._reasons, default=Cause.DISK_FULL)
        self.reason = self._reasons.get(gravest, "")
        self.broken = "" if gravest >= Cause.DISK_FULL else self.reason
