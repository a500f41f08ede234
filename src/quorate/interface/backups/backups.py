"""The constants that `quorate backup` and the nodes share."""

from typing import Final

ID_FORMAT: Final = "%Y%m%dT%H%M%SZ"
"""The format of a backup's id. The id is the time at which the backup began, in UTC."""
KEPT_BACKUPS_MAX: Final = 10_000
HISTORY_KEY_CONTEXT: Final = "history"
"""Takes the place of the backup's id when the key of a history is sent to a node."""
PAUSE_STAGES: Final = ("SYNC", "DRAIN", "FREEZE", "RENEW", "END")
"""The stages of pausing multi-key transactions while a backup copies the stores
(`node.consistent.transactions.backup_pause`)."""
