"""The parts of the transactions workload that `--features` can name. A run then has only those."""

from typing import Final

APPENDS: Final = "appends"
BANK: Final = "bank"
PIPELINES: Final = "pipelines"
SESSIONS: Final = "sessions"
"""The four features above are scenarios. If none of them is named, the seed chooses among all scenarios."""
BACKUP: Final = "backup"
HISTORY: Final = "history"
"""If it is named, every covered second is restored. A seed that chooses it restores only a few."""
CONVERSION: Final = "conversion"
FORCE: Final = "force"
CONTENTION: Final = "contention"
"""With this feature, clients hardly pause, and coordinators fail several times a second. Seeds never choose it."""

FEATURES: Final = (APPENDS, BANK, PIPELINES, SESSIONS, BACKUP, HISTORY, CONVERSION, FORCE, CONTENTION)
