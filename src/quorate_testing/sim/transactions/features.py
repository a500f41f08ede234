"""The parts of the transactions workload that `--features` can name. A run then has only those."""

from __future__ import annotations

from typing import Final

APPENDS: Final = "appends"
BANK: Final = "bank"
PIPELINES: Final = "pipelines"
"""If no scenario is named, the seed chooses among all of them."""
BACKUP: Final = "backup"
CONVERSION: Final = "conversion"
FORCE: Final = "force"
CONTENTION: Final = "contention"
"""Clients hardly pause, and coordinators fail several times a second. This runs only if it is named."""

FEATURES: Final = (APPENDS, BANK, PIPELINES, BACKUP, CONVERSION, FORCE, CONTENTION)
