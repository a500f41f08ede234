"""Copies of a store that is open."""

from __future__ import annotations

import shutil
from pathlib import Path

ATTEMPTS_MAX = 200


def copy_at_rest(source: Path, target: Path) -> Path:
    """Copy `source` as it is at one moment. RocksDB's threads write and remove files even while the store is idle."""
    for _ in range(ATTEMPTS_MAX):
        try:
            before = _files_in(source)
            shutil.copytree(source, target)
            if _files_in(source) == before:
                return target
        except (FileNotFoundError, shutil.Error):
            pass
        shutil.rmtree(target, ignore_errors=True)
    raise AssertionError(f"{source} changed during each of {ATTEMPTS_MAX} copies")


def _files_in(folder: Path) -> dict[Path, int]:
    """List the files with their sizes. The engine only appends to a file."""
    return {path: path.stat().st_size for path in folder.rglob("*") if path.is_file()}
