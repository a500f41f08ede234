"""The options that an import has, whatever its source."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

REJECTS_SHOWN_MAX = 10


class Settings(NamedTuple):
    node: str
    password: str | None
    concurrency: int
    patience_s: float
    restart: bool
    journal_path: Path | None
    rejects_path: Path | None
