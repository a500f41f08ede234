"""What a node offers to those who back it up: it writes a copy of its own store, its *part* of the cluster's backup."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from quorate.base.failure import Failure
from quorate.node.store import Admin

ID_FORMAT: Final = "%Y%m%dT%H%M%SZ"
"""Of a backup's id: the time when it was begun, in UTC."""
KEEP_MAX: Final = 10_000
PAUSE_STAGES: Final = ("DRAIN", "FREEZE", "RENEW", "END")
"""Of the pause that transactions on several keys make while the stores are copied."""


class Backups(Protocol):
    """One node's part of backups. `folder` is a path on that node; each backup has a folder of its own in it."""

    def start(
        self, folder: str, backup_id: str, full: bool, regional: bool, reply: Callable[[Admin | Failure], None]
    ) -> None:
        """Begin to write this node's part of the backup `backup_id`; replies as `status` does.

        `full`: copy every file, and share none with earlier backups. `regional`: the backup has parts of this node's
        region only. Fails with `caller` if another one is being
        written.
        """
        ...

    def pause(self, stage: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Go to one of the `PAUSE_STAGES`. The reply says whether a pause is `needed` in this cluster."""
        ...

    def status(self, reply: Callable[[Admin | Failure], None]) -> None:
        """How far the part that was begun last has come: immediately if it has ended, else after a moment."""
        ...

    def record(self, backup_id: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Store durably that the backup `backup_id` has every acknowledged write, for `status` and the metrics."""
        ...

    def prune(self, folder: str, keep: int, reply: Callable[[Admin | Failure], None]) -> None:
        """Remove all backups from `folder` but the latest `keep` that have a part of this node."""
        ...
