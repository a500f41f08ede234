"""The parts of the transactions workload that `--features` can name. A run then has only those."""

from __future__ import annotations

from typing import Final

APPENDS: Final = "appends"
BANK: Final = "bank"
PIPELINES: Final = "pipelines"
"""If no game is named, the seed chooses among all games."""
BACKUP: Final = "backup"
CONVERSION: Final = "conversion"
FORCE: Final = "force"
CONTENTION: Final = "contention"
"""Clients hardly pause, and coordinators are struck several times a second. No seed chooses this by itself."""

FEATURES: Final = (APPENDS, BANK, PIPELINES, BACKUP, CONVERSION, FORCE, CONTENTION)
