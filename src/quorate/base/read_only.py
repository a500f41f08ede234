"""Read-only mode: the reasons why this node accepts no writes. It still answers reads.

A node with a full disk continues everything that frees space: it delivers hints, hands over partitions and removes
tombstones. So adding nodes helps a full cluster.
"""

from enum import IntEnum


class Cause(IntEnum):
    """The causes of read-only mode, most severe first. `DISK_FULL` and those after it can clear without a restart."""

    ENDED = 0
    """The node is no longer a member, or another process has its identity."""
    DISK_FAILED = 1
    DISK_FULL = 2
    WITHDRAWN = 3
    """The disk hangs or fails, so the node has withdrawn from the cluster."""
    RESERVE_USED = 4
    """The free space would not suffice for the engine's next flush and compaction."""
    DISK_BEHIND = 5
    """The storage engine has fallen behind with its flushes or compactions."""
    NEARLY_FULL = 6
    """The disk is nearly full. The node still accepts writes that add no data, such as deletes."""


class ReadOnlyMode:
    """Tracks which causes of read-only mode currently apply to one node."""

    def __init__(self) -> None:
        self._reason_by_cause: dict[Cause, str] = {}
        self.reason = ""
        """The message for the most severe cause, or empty if the node accepts writes."""
        self.broken = ""
        """Like `reason`, but only for the causes that last until a restart: `ENDED` and `DISK_FAILED`."""
        self.no_growth_reason = ""
        """The reason why this node refuses writes that add data, or empty. Unlike `reason`, it includes
        `NEARLY_FULL`."""

    def enter(self, cause: Cause, reason: str) -> bool:
        """Add a cause. Returns False if it already applied, and then keeps the first reason."""
        if cause in self._reason_by_cause:
            return False
        self._reason_by_cause[cause] = reason
        self._update_state()
        return True

    def remove_cause(self, cause: Cause) -> bool:
        """Remove a cause. Returns False if it did not apply."""
        if self._reason_by_cause.pop(cause, None) is None:
            return False
        self._update_state()
        return True

    def has_cause(self, cause: Cause) -> bool:
        return cause in self._reason_by_cause

    def reason_for(self, cause: Cause) -> str:
        return self._reason_by_cause.get(cause, "")

    @property
    def lacks_space(self) -> bool:
        return any(map(self.has_cause, (Cause.DISK_FULL, Cause.RESERVE_USED, Cause.NEARLY_FULL)))

    def _update_state(self) -> None:
        gravest = min(self._reason_by_cause, default=Cause.DISK_FULL)
        self.no_growth_reason = self._reason_by_cause.get(gravest, "")
        self.reason = "" if gravest is Cause.NEARLY_FULL else self.no_growth_reason
        self.broken = "" if gravest >= Cause.DISK_FULL else self.reason
