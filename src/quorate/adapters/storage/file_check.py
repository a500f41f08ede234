"""Finds files of an open database that were deleted or cut off. RocksDB would notice only at its next start."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from quorate._platform import deleted_open_file, sync_file
from quorate.adapters.storage.rocksdb_open import manifest_of


def broken_files(database: Path, tables: Mapping[str, int]) -> list[str]:
    """Return the files that are missing or differ from their size in `tables`. Blocks, and raises `OSError`."""
    broken = [name for name, size in tables.items() if _size(database / name) != size]
    manifest = manifest_of(database)
    if manifest is None or not _size(manifest):
        broken.append("CURRENT" if manifest is None else manifest.name)
    return broken if any(database.glob("*.log")) else [*broken, "the log"]


def put_back(table: Path) -> bool:
    """Restore a deleted table file from this process's open descriptor of it, if there is one. Blocks."""
    source = deleted_open_file(table)
    if source is None or table.exists():
        return False
    temporary = table.with_suffix(".rescued")
    with suppress(OSError):
        with source.open("rb") as deleted, temporary.open("wb") as copy:
            shutil.copyfileobj(deleted, copy)
            copy.flush()
            sync_file(copy.fileno())
        temporary.rename(table)
        return True
    temporary.unlink(missing_ok=True)
    return False


def _size(file: Path) -> int | None:
    try:
        return file.stat().st_size
    except FileNotFoundError:
        return None
