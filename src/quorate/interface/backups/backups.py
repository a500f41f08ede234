"""The interface that `quorate backup` uses to make a node write its *part* of a backup: a copy of its own store."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from quorate.base.failure import Failure
from quorate.interface.store import Admin

ID_FORMAT: Final = "%Y%m%dT%H%M%SZ"
"""The format of a backup's id. The id is the time at which the backup began, in UTC."""
KEPT_BACKUPS_MAX: Final = 10_000
HISTORY_KEY_CONTEXT: Final = "history"
"""Takes the place of the backup's id when the key of a history is sent to a node."""
PAUSE_STAGES: Final = ("SYNC", "DRAIN", "FREEZE", "RENEW", "END")
"""The stages of pausing multi-key transactions while a backup copies the stores
(`node.consistent.transactions.backup_pause`)."""


class Backups(Protocol):
    """Writes and prunes one node's parts of backups. `folder` is a path on that node, with a subfolder per backup."""

    def start(
        self,
        folder: str,
        backup_id: str,
        full: bool,
        regional: bool,
        wrapped_key: bytes | None,
        reply: Callable[[Admin | Failure], None],
    ) -> None:
        """Begin to write this node's part of the backup `backup_id`, and reply as `status` does.

        `full` copies every file instead of sharing some with earlier backups. `regional` means that the backup covers
        only this node's region. `wrapped_key` is the key for an encrypted backup, itself encrypted with `public_key`.
        Fails with `caller` while another part is being written.
        """

    def public_key(self) -> bytes:
        """Return the key with which to send a backup's key to this node. Raises `CallerError` if it cannot encrypt."""

    def check_encrypted(self, folder: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply whether this cluster's latest backup in the local `folder` is `encrypted`."""

    def pause(self, stage: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Enter `stage`, one of the `PAUSE_STAGES` that pause transactions during a backup. The reply's field `needed`
        says whether this cluster needs a pause at all."""

    def status(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with the progress of this node's latest part. While that part is being written, the reply is delayed
        briefly, so a client can poll in a loop."""

    def record(self, backup_id: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Record on disk that the backup `backup_id` contains every acknowledged write. `quorate status` and the
        metrics report it as the last good backup."""

    def prune(self, folder: str, keep: int, good_id: str | None, reply: Callable[[Admin | Failure], None]) -> None:
        """Keep the latest `keep` good backups in `folder`, and remove all older backups. A good backup contains every
        acknowledged write.

        `good_id` is the good backup that the caller has just made. It is None if the caller is the command line of
        release 0.10.
        """

    def start_history(
        self, folder: str, key_id: str, wrapped_key: bytes | None, reply: Callable[[Admin | Failure], None]
    ) -> None:
        """Have all nodes archive their changes to `folder`, and reply as `show_history` does. `wrapped_key` is the key
        of the history, which is derived from the backup key `key_id`."""

    def stop_history(self, reply: Callable[[Admin | Failure], None]) -> None: ...

    def show_history(self, ships: bool, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with `history`: a `HistoryReport`, or null. If it `ships`, the node begins to archive its changes."""
