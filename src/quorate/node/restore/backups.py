"""The interface through which `quorate backup` has a node write its *part* of a backup: a copy of its own store."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from quorate.base.failure import Failure
from quorate.node.store import Admin

ID_FORMAT: Final = "%Y%m%dT%H%M%SZ"
"""The format of a backup's id, which is the time when it began, in UTC."""
KEEP_MAX: Final = 10_000
PAUSE_STAGES: Final = ("DRAIN", "FREEZE", "RENEW", "END")
"""The stages in which multi-key transactions pause while the stores are copied (`node.transactions.backup_pause`)."""


class Backups(Protocol):
    """Writes and prunes one node's parts of backups. `folder` is a path on that node, with a subfolder per backup."""

    def start(
        self, folder: str, backup_id: str, full: bool, regional: bool, reply: Callable[[Admin | Failure], None]
    ) -> None:
        """Begin to write this node's part of the backup `backup_id`, and reply as `status` does.

        `full` copies every file instead of sharing some with earlier backups. `regional` means that the backup covers
        only this node's region. Fails with `caller` while another part is being written.
        """
        ...

    def pause(self, stage: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Go to one of the `PAUSE_STAGES`. The reply says whether a pause is `needed` in this cluster."""
        ...

    def status(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with the progress of the latest part: immediately if it has ended, and otherwise after a short wait."""
        ...

    def record(self, backup_id: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Store durably that the backup `backup_id` has every acknowledged write, for `status` and the metrics."""
        ...

    def prune(self, folder: str, keep: int, good_id: str | None, reply: Callable[[Admin | Failure], None]) -> None:
        """Remove the backups in `folder` that are older than the latest `keep` with every acknowledged write.

        `good_id` is such a backup, which the caller has just made. The command line of 0.10 does not name it.
        """
        ...
